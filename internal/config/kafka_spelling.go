package config

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"unicode"

	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// Users copy addresses and SASL mechanisms from Kafka's own configuration files. The functions in this file convert such values to
// Lockstep's spelling.

// isAddressKey reports whether a key's value is an address or a host name. Only in such values is ${NAME} replaced with an environment
// variable. A host name can't contain that text, but a path, a user name or a regular expression can.
func isAddressKey(key string) bool {
	return oneOf(key, "bootstrap", "address", "health_address", "advertised_host",
		"bootstrap_host", "broker_host", "server_name", "token_url", "networks")
}

var (
	variableRE = regexp.MustCompile(`\$\{[^}]*\}?`)
	protocolRE = regexp.MustCompile(`^(\w+)://`)
	propertyRE = regexp.MustCompile(`(?m)^\s*[\w.>-]*(bootstrap\.servers|security\.protocol|sasl\.mechanism|metadata\.broker\.list)\s*=`)
)

var errProperties = problem.Errorf("this is a properties file of a Kafka client, and Lockstep's file is YAML: "+
	"%s makes one from it", problem.Run("init"))

func expandEnv(text string) (_ string, err error) {
	return variableRE.ReplaceAllStringFunc(text, func(v string) string {
		name, closed := strings.CutSuffix(v[2:], "}")
		value := os.Getenv(name)
		switch {
		case !closed || !envName.MatchString(name):
			err = fmt.Errorf("%s is not of the form ${NAME}", v)
		case value == "":
			err = fmt.Errorf("the environment variable %s is not set: set it, or write the address here", name)
		}
		return value
	}), err
}

// normaliseEndpoint splits lists of addresses, removes a protocol prefix such as SSL:// from each address, and spells the SASL mechanism as
// brokers do. A prefix with SSL enables TLS. A prefix never disables TLS, because Kafka's clients ignore the prefix too.
func normaliseEndpoint(key string, bootstrap *[]string, t *TLS, s *SASL, bad reportFunc) {
	var addresses []string
	for _, list := range *bootstrap {
		for a := range strings.FieldsFuncSeq(list, func(r rune) bool { return r == ',' || unicode.IsSpace(r) }) {
			if m := protocolRE.FindStringSubmatch(a); m != nil && !oneOf(strings.ToLower(m[1]), "http", "https") {
				a = strings.TrimSuffix(a[len(m[0]):], "/")
				protocol := strings.ToUpper(m[1])
				t.Enabled = t.Enabled || strings.HasSuffix(protocol, "SSL")
				if strings.HasPrefix(protocol, "SASL_") && s.Mechanism == "" {
					bad(key+".bootstrap", "%s needs a login: add sasl with its mechanism", m[0])
				}
			}
			addresses = append(addresses, a)
		}
	}
	*bootstrap = addresses
	s.normaliseMechanism()
}

func (s *SASL) normaliseMechanism() {
	plain := strings.NewReplacer("-", "", "_", "").Replace
	for _, m := range mechanisms {
		if strings.EqualFold(plain(s.Mechanism), plain(m)) {
			s.Mechanism = m
		}
	}
}
