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

// UnknownUser stands in the commands for a user whose name only the brokers know.
const UnknownUser = "PRINCIPAL"

// User returns the name under which brokers know a login, if they map names as they do by default.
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

// subject keeps the order of the certificate's own attributes, as Java does. Go's pkix.Name would sort them.
func subject(c *tls.Config) string {
	var names pkix.RDNSequence
	if _, err := asn1.Unmarshal(c.Certificates[0].Leaf.RawSubject, &names); err != nil {
		return ""
	}
	return names.String()
}

// AdminFile is the name by which the commands for the source or the destination refer to an administrator's login.
func AdminFile(role string) string { return role + "-admin.properties" }

// Commands returns the calls of kafka-acls.sh that give grants to the user of a login, each on one line. The cluster's
// role is "source" or "destination".
func Commands(role string, s config.Source, grants []Grant) []string {
	head := "kafka-acls.sh --bootstrap-server " + problem.QuoteAlone(s.Bootstrap[0])
	if s.TLS.Enabled || s.SASL.Mechanism != "" {
		head += " --command-config " + AdminFile(role)
	}
	head += " --add --allow-principal " + problem.QuoteAlone("User:"+User(s))

	// One call serves all resources that get the same operations.
	var order []string
	resources := map[string]string{}
	for _, g := range needed(grants) {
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

// needed leaves out each grant that another one includes.
func needed(grants []Grant) (out []Grant) {
	for _, g := range grants {
		if !slices.ContainsFunc(out, g.within) {
			out = append(slices.DeleteFunc(out, func(o Grant) bool { return o.within(g) }), g)
		}
	}
	return out
}

// within reports whether o includes all that g grants.
func (g Grant) within(o Grant) bool {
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
