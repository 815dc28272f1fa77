package principals

import (
	"slices"
	"strings"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/logins/users"
)

// MappingRules holds the broker configs by which a cluster derives principals from logins, such as ssl.principal.mapping.rules. Each field
// has the values of all listeners, and is empty if the brokers don't return that config.
type MappingRules struct {
	builders, subjectRules, kerberosRules []string
}

const (
	defaultBuilder = "org.apache.kafka.common.security.authenticator.DefaultKafkaPrincipalBuilder"
	defaultRules   = "DEFAULT"
)

// DefaultMappingRules returns the rules of brokers that use Kafka's defaults.
func DefaultMappingRules() MappingRules {
	return MappingRules{builders: []string{defaultBuilder}, subjectRules: []string{defaultRules}, kerberosRules: []string{defaultRules}}
}

// AddConfig stores a broker config if it affects principals, and otherwise ignores it. An empty value means the default, because old
// brokers return no value for a default.
func (n *MappingRules) AddConfig(key, value string) {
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

// DifferingKey returns the name of a config for which the two clusters have returned different values, or "" if there is none. If the
// clusters differ, the same login may have a different principal on each.
func (n MappingRules) DifferingKey(other MappingRules) string {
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

func (n MappingRules) keepsUsernames() bool {
	return slices.Equal(n.builders, []string{defaultBuilder})
}

func (n MappingRules) keepsSubjects() bool {
	return n.keepsUsernames() && slices.Equal(n.subjectRules, []string{defaultRules})
}

func (n MappingRules) shortensKerberosNames() bool {
	return n.keepsUsernames() && slices.Equal(n.kerberosRules, []string{defaultRules})
}

// PossiblePrincipals returns the principals that the user u may have on one of the two clusters. If certain is false, the user may also
// have any other principal.
func (n Translator) PossiblePrincipals(u *users.User, side epoch.Side, brokers MappingRules) (principals []string, certain bool) {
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
	// Without SASL, the brokers derive the principal from the certificate that Lockstep presents to them. Lockstep may present a different
	// certificate for each of its listeners, so the user may have several principals.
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
