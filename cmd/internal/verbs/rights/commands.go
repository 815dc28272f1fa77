package rights

import (
	"crypto/tls"
	"crypto/x509/pkix"
	"encoding/asn1"
	"slices"
	"strings"
	"unicode"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// UnknownUser is the placeholder in the commands for a user whose name can't be derived from the login's settings.
const UnknownUser = "PRINCIPAL"

// User returns the principal name that brokers give to a login, assuming that they use Kafka's default mapping of names.
func User(s config.Source) string {
	name := s.SASL.Username
	switch {
	case s.SASL.Mechanism == "GSSAPI":
		name = name[:strings.IndexAny(name+"@", "/@")]
	case s.SASL.Mechanism != "":
	case s.TLS.CertFile == "":
		name = "ANONYMOUS"
	default:
		if c, err := s.TLS.Client(""); err == nil && c != nil {
			name = subject(c.Config(""))
		}
	}
	if name == "" || strings.ContainsFunc(name, func(r rune) bool { return !unicode.IsPrint(r) }) {
		return UnknownUser
	}
	return name
}

// subject returns the subject name of the client certificate. It keeps the attributes in the certificate's order, as Java does. Go's
// pkix.Name would sort them.
func subject(c *tls.Config) string {
	var names pkix.RDNSequence
	if _, err := asn1.Unmarshal(c.Certificates[0].Leaf.RawSubject, &names); err != nil {
		return ""
	}
	return names.String()
}

// AdminFile returns the name of the file with an administrator's login, which the commands pass as --command-config. role is "source" or
// "destination".
func AdminFile(role string) string { return role + "-admin.properties" }

// Commands returns the kafka-acls.sh command lines that give the grants to the user who logs in with the settings in s. role is the
// cluster's role, "source" or "destination".
func Commands(role string, s config.Source, grants []Grant) []string {
	head := "kafka-acls.sh --bootstrap-server " + problem.QuoteAlone(s.Bootstrap[0])
	if s.TLS.Enabled || s.SASL.Mechanism != "" {
		head += " --command-config " + AdminFile(role)
	}
	head += " --add --allow-principal " + problem.QuoteAlone("User:"+User(s))

	// All resources that get the same operations share one command.
	var order []string
	resources := map[string]string{}
	for _, g := range withoutRedundant(grants) {
		tail := " --operation " + strings.Join(g.Operations, " --operation ")
		if g.Prefix {
			tail = " --resource-pattern-type prefixed" + tail
		}
		if resources[tail] == "" {
			order = append(order, tail)
		}
		resources[tail] += " --" + string(g.Kind)
		if g.Kind != Cluster {
			resources[tail] += " " + problem.QuoteAlone(g.Name)
		}
	}
	out := make([]string, len(order))
	for i, tail := range order {
		out[i] = head + resources[tail] + tail
	}
	return out
}

// withoutRedundant returns the grants that are not covered by another grant in the list.
func withoutRedundant(grants []Grant) (out []Grant) {
	for _, g := range grants {
		if !slices.ContainsFunc(out, g.coveredBy) {
			out = append(slices.DeleteFunc(out, func(o Grant) bool { return o.coveredBy(g) }), g)
		}
	}
	return out
}

// coveredBy reports whether the grant o allows everything that g allows.
func (g Grant) coveredBy(o Grant) bool {
	var covered bool
	switch {
	case o.Prefix:
		covered = strings.HasPrefix(g.Name, o.Name) // A prefix covers the names and the longer prefixes that begin with it.
	case o.Name == anyName:
		covered = true // The wildcard covers every name and every prefix.
	default:
		covered = !g.Prefix && g.Name == o.Name // A literal name covers only itself.
	}
	return g.Kind == o.Kind && covered && !slices.ContainsFunc(g.Operations, func(op string) bool {
		return !slices.Contains(o.Operations, op)
	})
}
