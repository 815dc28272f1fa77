package clientfile

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"github.com/lockstep-kafka/lockstep/internal/config"
)

// Cluster is the result of translating a Kafka client's configuration files: Lockstep's settings for connecting to one cluster, the secrets
// that were found in the files, and warnings for the user.
type Cluster struct {
	// Login has the addresses and the TLS and SASL settings. A field for a file holds either the absolute path of one of the user's files,
	// or the name of an entry of Secrets. [Cluster.LoginWithSecretsAt] turns those names into paths.
	Login config.Source
	// Secrets holds, by name, the secrets that were written directly in the user's files. The caller must store each secret in a file of
	// its own.
	Secrets map[string][]byte
	// Warnings describe the settings that are not translated, or that behave differently in Lockstep.
	Warnings []string
	// EncodingWarning is set if a value may have been read in the wrong character encoding.
	EncodingWarning string
}

// LoginWithSecretsAt returns Login with the paths of the secrets' files filled in. Each path is prefix, followed by the secret's name.
func (c *Cluster) LoginWithSecretsAt(prefix string) config.Source {
	s := c.Login
	for _, path := range []*string{
		&s.TLS.CAFile, &s.TLS.CertFile, &s.TLS.KeyFile, &s.TLS.PasswordFile, &s.SASL.PasswordFile, &s.SASL.OAuth.ClientSecretFile,
		&s.SASL.OAuth.CAFile,
	} {
		if c.Secrets[*path] != nil {
			*path = prefix + *path
		}
	}
	return s
}

// addSecret adds a secret to Secrets, and returns its name. If content is empty, addSecret adds nothing and returns "".
func (c *Cluster) addSecret(name, content string) string {
	if content == "" {
		return ""
	}
	c.Secrets[name] = []byte(content + "\n")
	return name
}

func (c *Cluster) warn(format string, args ...any) {
	c.Warnings = append(c.Warnings, fmt.Sprintf(format, args...))
}

// Read translates arguments that together describe one cluster. Each argument is a file or a list of addresses. Addresses in the arguments
// override the addresses in the files.
func Read(arguments []string) (*Cluster, error) {
	s := settings{}
	var addresses, replaced []string
	set := func(p *property, key string) {
		if was := s[key]; was != nil && was.value != p.value {
			replaced = append(replaced, was.name()+" of "+was.file)
		}
		s[key] = p
	}
	for _, a := range arguments {
		if !isFile(a) {
			addresses = append(addresses, a)
			continue
		}
		more, err := load(a)
		if err != nil {
			return nil, err
		}
		if isMirrorMakerFile(more) {
			return nil, fmt.Errorf("%s is a file of MirrorMaker 2: give it with --mm2", a)
		}
		for _, key := range slices.Sorted(maps.Keys(more)) {
			set(more[key], key)
		}
	}
	if len(addresses) > 0 {
		set(&property{key: "address", value: strings.Join(addresses, ","), file: "the command line"}, "bootstrap.servers")
	}
	c, err := translate(newSettingsReader(s, s))
	if errors.Is(err, errNoAddress) {
		return nil, fmt.Errorf("%s: %w: give the flag once more, with a broker's host:port", strings.Join(arguments, ", "), err)
	} else if err != nil {
		return nil, err
	}
	if len(replaced) > 0 {
		c.warn("Another argument replaces %s", strings.Join(replaced, ", "))
	}
	c.Warnings = append(c.Warnings, s.untranslatedWarning()...)
	return c, nil
}

// isFile reports whether an argument is a path rather than a list of addresses. An argument that looks like a path counts as one even if
// the file is missing. Otherwise it would be looked up as a host name.
func isFile(argument string) bool {
	named := strings.Contains(argument, "/") || slices.Contains([]string{
		".properties", ".props", ".conf", ".config", ".cfg", ".json", ".txt",
	}, filepath.Ext(argument))
	if named && !strings.Contains(argument, "://") {
		// The argument looks like a path, and its slashes are not those of an address such as SSL://host:9093.
		return true
	}
	return exists(argument)
}

var errNoAddress = errors.New("bootstrap.servers is missing")

func translate(r *settingsReader) (*Cluster, error) {
	c := &Cluster{Secrets: map[string][]byte{}}
	servers := r.first("bootstrap.servers", "metadata.broker.list")
	if servers == nil {
		return nil, errNoAddress
	}
	scheme := c.readAddresses(r, servers)
	protocol := strings.ToUpper(cmp.Or(r.get("security.protocol"), scheme, "PLAINTEXT"))
	if scheme != "" && !strings.EqualFold(scheme, protocol) {
		c.warn("security.protocol is %s, and wins over the %s:// in front of an address", protocol, scheme)
	}
	if !slices.Contains(protocols, protocol) {
		r.fail(r.find("security.protocol").errorf("it is none of %s", strings.Join(protocols, ", ")))
	}
	if strings.HasSuffix(protocol, "SSL") {
		c.translateTLS(r)
	}
	if strings.HasPrefix(protocol, "SASL") {
		c.translateSASL(r, cmp.Or(r.find("security.protocol"), servers))
	}
	for _, key := range slices.Sorted(maps.Keys(r.settings)) {
		if p := r.settings[key]; p.used && p.ambiguousEncoding {
			c.EncodingWarning = p.errorf(`its characters outside ASCII are read as ISO 8859-1, as Kafka's tools do. If they are meant as UTF-8, write each as \uXXXX`).Error()
		}
	}
	return c, r.err
}

var (
	protocols = []string{"PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"}
	hostRE    = regexp.MustCompile(`^[\w.-]+$`)
)

// readAddresses adds the brokers in the property p to Login.Bootstrap. It returns the protocol prefix of the addresses, such as SSL, if
// they have one.
func (c *Cluster) readAddresses(r *settingsReader, p *property) (protocol string) {
	for a := range strings.FieldsFuncSeq(r.resolve(p, p.value), func(r rune) bool { return r == ',' || unicode.IsSpace(r) }) {
		if scheme, rest, ok := strings.Cut(a, "://"); ok && !strings.HasPrefix(strings.ToLower(scheme), "http") {
			a = strings.TrimSuffix(rest, "/")
			if slices.Contains(protocols, strings.ToUpper(scheme)) {
				protocol = scheme
			}
		}
		if hostRE.MatchString(a) { // The default port is 9092, as in librdkafka.
			a += ":9092"
		}
		if !isHostAndPort(a) {
			hint := ""
			if strings.ContainsAny(a, `"'#`) {
				hint = ": as in Kafka, quotation marks and a comment behind a value are part of it"
			}
			r.fail(p.errorf("%.80q is not host:port%s", a, hint))
		}
		c.Login.Bootstrap = append(c.Login.Bootstrap, a)
	}
	if len(c.Login.Bootstrap) == 0 {
		r.fail(errNoAddress)
	}
	return protocol
}

// isHostAndPort reports whether an address consists of a host name or an IP address, and a port from 1 to 65535.
func isHostAndPort(address string) bool {
	host, port, _ := net.SplitHostPort(address) // After an error, port is empty, so the check below fails.
	if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 {
		return false
	}
	return hostRE.MatchString(host) || net.ParseIP(host) != nil
}
