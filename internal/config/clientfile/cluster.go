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

// Cluster is the way to a cluster, in Lockstep's terms.
type Cluster struct {
	// Login names the user's own files by absolute paths, and Secrets by their names. [Cluster.With] completes it.
	Login config.Source
	// Secrets holds what stood in the user's files themselves, and needs files of its own now.
	Secrets map[string][]byte
	// Notes name what is not carried over.
	Notes []string
	// Doubt names a value that may not be read as it was meant, or is empty.
	Doubt string
}

// With returns the login for secrets that are stored at prefix, followed by their names.
func (c *Cluster) With(prefix string) config.Source {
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

// keep stores a secret and returns its name, or "" if there is none.
func (c *Cluster) keep(name, content string) string {
	if content == "" {
		return ""
	}
	c.Secrets[name] = []byte(content + "\n")
	return name
}

func (c *Cluster) note(format string, args ...any) {
	c.Notes = append(c.Notes, fmt.Sprintf(format, args...))
}

// Read translates arguments that together describe one cluster. Each is a file or a list of addresses, and an address
// wins over those in a file.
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
		if ofMirrorMaker(more) {
			return nil, fmt.Errorf("%s is a file of MirrorMaker 2: give it with --mm2", a)
		}
		for _, key := range slices.Sorted(maps.Keys(more)) {
			set(more[key], key)
		}
	}
	if len(addresses) > 0 {
		set(&property{key: "address", value: strings.Join(addresses, ","), file: "the command line"}, "bootstrap.servers")
	}
	c, err := translate(newReader(s, s))
	if errors.Is(err, errNoAddress) {
		return nil, fmt.Errorf("%s: %w: give the flag once more, with a broker's host:port", strings.Join(arguments, ", "), err)
	} else if err != nil {
		return nil, err
	}
	if len(replaced) > 0 {
		c.note("Another argument replaces %s", strings.Join(replaced, ", "))
	}
	c.Notes = append(c.Notes, s.unused()...)
	return c, nil
}

// isFile also recognises the name of a file that is missing, so that nobody looks that up as a host.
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

func translate(r *reader) (*Cluster, error) {
	c := &Cluster{Secrets: map[string][]byte{}}
	servers := r.first("bootstrap.servers", "metadata.broker.list")
	if servers == nil {
		return nil, errNoAddress
	}
	scheme := c.addresses(r, servers)
	protocol := strings.ToUpper(cmp.Or(r.get("security.protocol"), scheme, "PLAINTEXT"))
	if scheme != "" && !strings.EqualFold(scheme, protocol) {
		c.note("security.protocol is %s, and wins over the %s:// in front of an address", protocol, scheme)
	}
	if !slices.Contains(protocols, protocol) {
		r.fail(r.find("security.protocol").bad("it is none of %s", strings.Join(protocols, ", ")))
	}
	if strings.HasSuffix(protocol, "SSL") {
		c.tls(r)
	}
	if strings.HasPrefix(protocol, "SASL") {
		c.sasl(r, cmp.Or(r.find("security.protocol"), servers))
	}
	for _, key := range slices.Sorted(maps.Keys(r.settings)) {
		if p := r.settings[key]; p.used && p.doubtful {
			c.Doubt = p.bad(`its characters outside ASCII are read as ISO 8859-1, as Kafka's tools do. If they are meant as UTF-8, write each as \uXXXX`).Error()
		}
	}
	return c, r.err
}

var (
	protocols = []string{"PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"}
	hostRE    = regexp.MustCompile(`^[\w.-]+$`)
)

// addresses reads a list of brokers, and returns the protocol in front of them if there is one.
func (c *Cluster) addresses(r *reader, p *property) (protocol string) {
	for a := range strings.FieldsFuncSeq(r.resolve(p, p.value), func(r rune) bool { return r == ',' || unicode.IsSpace(r) }) {
		if scheme, rest, ok := strings.Cut(a, "://"); ok && !strings.HasPrefix(strings.ToLower(scheme), "http") {
			a = strings.TrimSuffix(rest, "/")
			if slices.Contains(protocols, strings.ToUpper(scheme)) {
				protocol = scheme
			}
		}
		if hostRE.MatchString(a) { // as in librdkafka
			a += ":9092"
		}
		if !isHostAndPort(a) {
			hint := ""
			if strings.ContainsAny(a, `"'#`) {
				hint = ": as in Kafka, quotation marks and a comment behind a value are part of it"
			}
			r.fail(p.bad("%.80q is not host:port%s", a, hint))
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
	host, port, _ := net.SplitHostPort(address) // after an error the port is empty
	if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 {
		return false
	}
	return hostRE.MatchString(host) || net.ParseIP(host) != nil
}
