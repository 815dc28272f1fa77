package principals

import (
	"slices"
	"strings"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/logins/users"
)

// Naming holds the configs by which a cluster's brokers make principals from logins. Each has the values of all listeners, and is
// empty if the brokers don't show it.
type Naming struct {
	builders, subjectRules, kerberosRules []string
}

const (
	defaultBuilder = "org.apache.kafka.common.security.authenticator.DefaultKafkaPrincipalBuilder"
	defaultRules   = "DEFAULT"
)

// DefaultNaming returns that of brokers with Kafka's defaults.
func DefaultNaming() Naming {
	return Naming{builders: []string{defaultBuilder}, subjectRules: []string{defaultRules}, kerberosRules: []string{defaultRules}}
}

// Take notes a config of a broker, if it is about principals. Old brokers show no value for a default.
func (n *Naming) Take(key, value string) {
	add := func(values *[]string, usual string) {
		if value == "" {
			value = usual
		}
		*values = slices.Compact(slices.Sorted(slices.Values(append(*values, value))))
	}
	switch {
	case strings.HasSuffix(key, "principal.builder.class"):
		add(&n.builders, defaultBuilder)
	case strings.HasSuffix(key, "ssl.principal.mapping.rules"):
		add(&n.subjectRules, defaultRules)
	case strings.HasSuffix(key, "sasl.kerberos.principal.to.local.rules"):
		add(&n.kerberosRules, defaultRules)
	}
}

// Differs returns a key in which both clusters show different values, so that one login may have two principals. Otherwise it is "".
func (n Naming) Differs(other Naming) string {
	differ := func(a, b []string) bool { return a != nil && b != nil && !slices.Equal(a, b) }
	switch {
	case differ(n.builders, other.builders):
		return "principal.builder.class"
	case differ(n.subjectRules, other.subjectRules):
		return "ssl.principal.mapping.rules"
	case differ(n.kerberosRules, other.kerberosRules):
		return "sasl.kerberos.principal.to.local.rules"
	}
	return ""
}

func (n Naming) keepsUsernames() bool { return slices.Equal(n.builders, []string{defaultBuilder}) }

func (n Naming) keepsSubjects() bool {
	return n.keepsUsernames() && slices.Equal(n.subjectRules, []string{defaultRules})
}

func (n Naming) shortensKerberosNames() bool {
	return n.keepsUsernames() && slices.Equal(n.kerberosRules, []string{defaultRules})
}

// Possible returns the principals that a user may have at a side. If certain is false, it may also have any other.
func (n Names) Possible(u *users.User, side epoch.Side, brokers Naming) (principals []string, certain bool) {
	own := u.Principals[side]
	switch u.Bases[side] {
	case users.Stated:
		return []string{own}, true
	case users.ByUsername:
		return []string{own}, brokers.keepsUsernames()
	case users.ByKerberos:
		return []string{own}, brokers.shortensKerberosNames()
	case users.Unknown:
		return nil, false
	}
	// Without SASL, the brokers go by the certificate that the client's listener shows them.
	certain = true
	for _, shown := range n.Certificates.Shown(u, side) {
		switch {
		case shown.OfClient && u.Subject == "":
			certain = false
		case shown.OfClient:
			principals = append(principals, own)
			certain = certain && u.Bases[side] == users.BySubject && brokers.keepsSubjects()
		case shown.Subject == "":
			principals = append(principals, Anonymous)
			certain = certain && brokers.keepsUsernames()
		default:
			principals = append(principals, User+shown.Subject)
			certain = certain && brokers.keepsSubjects()
		}
	}
	return principals, certain
}
