// Package rights defines the rights that Lockstep's own users need on a cluster with an authorizer. It also finds out which of those rights
// a user is missing (missing.go), and writes the commands that grant them (commands.go).
package rights

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"unicode"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/groups/grouprights"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror"
)

// Kind is the type of resource that a Kafka ACL applies to, such as a topic or a group. Its value is the name of the matching flag of
// kafka-acls.sh.
type Kind string

// These are the types of resources on which Lockstep needs rights.
const (
	Topic       Kind = "topic"
	Group       Kind = "group"
	Transaction Kind = "transactional-id"
	Cluster     Kind = "cluster"
)

// anyName is the wildcard name with which an ACL covers all resources of its type.
const anyName = "*"

// Grant is a set of Kafka ACL operations on one resource, or on all resources whose names have a prefix. It describes rights that
// Lockstep's user needs.
type Grant struct {
	Kind       Kind
	Name       string
	Prefix     bool
	Operations []string
}

func named(kind Kind, name, operations string) Grant {
	return Grant{Kind: kind, Name: name, Operations: strings.Fields(operations)}
}

func prefixed(kind Kind, prefix, operations string) Grant {
	g := named(kind, prefix, operations)
	g.Prefix = true
	return g
}

// Ledger returns the grant on the ledger's topic.
func Ledger() Grant { return named(Topic, ledger.Topic, "Create Describe DescribeConfigs Read Write") }

// FailoverBackup returns the grant on the topic __lockstep_stops. That topic holds a second description of each failover, in case the
// ledger is lost.
func FailoverBackup() Grant { return named(Topic, ledger.FailoversTopic, "Create Describe Read Write") }

// LedgerTransactions returns the grant on the transactional ids with which the ledger is written.
func LedgerTransactions() Grant {
	return prefixed(Transaction, ledger.TransactionalIDPrefix, "Write Describe")
}

// Instances returns the grant on the consumer group through which the instances divide their work.
func Instances() Grant { return named(Group, mirror.Group, "Read Describe") }

// Spool returns the grant on the spool topics, in which records wait behind an open transaction.
func Spool() Grant {
	return prefixed(Topic, ledger.SpoolPrefix, "Create Alter Describe Read Write Delete")
}

// Destination returns the grants that a mirror's user needs on the destination. A test checks that they match the table in
// docs/reference/rights.md.
func Destination(m *config.Mirror) []Grant {
	cluster := named(Cluster, "", "Describe DescribeConfigs ClusterAction")
	if m.ACLs.Enabled {
		cluster.Operations = append(cluster.Operations, "Alter")
	}
	if m.CopiesQuotas() {
		cluster.Operations = append(cluster.Operations, "AlterConfigs")
	}
	return slices.Concat(
		matching(Topic, m.Topics.Include, "Create Describe DescribeConfigs Alter AlterConfigs Read Write Delete"),
		[]Grant{Ledger(), named(Topic, ledger.FormerTopic, "Describe"), FailoverBackup()},
		[]Grant{Spool(), named(Topic, ledger.ProbeTopic, "Create Describe DescribeConfigs AlterConfigs Read Write Delete"), Instances()},
		groups(m, "Read Describe"), groups(m, groupConfigs(OnDestination)),
		[]Grant{LedgerTransactions(), named(Transaction, anyName, "Write Describe"), cluster},
	)
}

// Source returns the grants that a mirror's user needs on the source.
func Source(m *config.Mirror) []Grant {
	return slices.Concat(
		matching(Topic, m.Topics.Include, "Describe DescribeConfigs Read"),
		[]Grant{
			named(Topic, grouprights.OffsetsTopic, "Read"), named(Topic, ledger.Topic, "Describe Read"),
			named(Topic, ledger.FormerTopic, "Describe Read"),
		},
		groups(m, "Read Describe"), groups(m, groupConfigs(OnSource)),
		[]Grant{named(Transaction, anyName, "Write Describe"), named(Cluster, "", "Describe DescribeConfigs")},
	)
}

// Drill returns the additional grants that `lockstep drill` needs on both clusters.
func Drill() []Grant {
	return []Grant{prefixed(Topic, ledger.DrillPrefix, "All"), prefixed(Group, ledger.DrillPrefix, "All")}
}

// These are the roles of a cluster.
const (
	OnSource      = "source"
	OnDestination = "destination"
)

// groupConfigs returns the operations that are needed for group configs. These operations get a separate grant and command, because
// kafka-acls.sh refuses them before Kafka 4.0.
func groupConfigs(role string) string {
	if role == OnSource {
		return "DescribeConfigs"
	}
	return "DescribeConfigs AlterConfigs"
}

// GroupConfigs returns the grants that are needed to copy group configs, on the cluster with the given role.
func GroupConfigs(m *config.Mirror, role string) []Grant {
	grants := groups(m, groupConfigs(role))
	if role == OnSource { // needed to list the groups that have configs
		grants = append(grants, named(Cluster, "", "DescribeConfigs"))
	}
	return grants
}

// Quotas returns the grants that are needed to compare quotas, and to copy them if the mirror copies quotas.
func Quotas(m *config.Mirror, role string) []Grant {
	if role == OnDestination && m.CopiesQuotas() {
		return []Grant{named(Cluster, "", "DescribeConfigs AlterConfigs")}
	}
	return []Grant{named(Cluster, "", "DescribeConfigs")}
}

// Settings returns the grants that are needed to compare the brokers' configs.
func Settings() []Grant { return []Grant{named(Cluster, "", "DescribeConfigs")} }

// Users returns the grants that are needed to list SCRAM users.
func Users() []Grant { return []Grant{named(Cluster, "", "Describe")} }

// SampleGroup returns a group name that the grants on a mirror's groups cover. It returns "" if the mirror has no such grants.
func SampleGroup(m *config.Mirror) string {
	if all := groups(m, ""); len(all) > 0 {
		return all[0].sampleName()
	}
	return ""
}

func groups(m *config.Mirror, operations string) []Grant {
	if !m.Groups.Enabled {
		return nil
	}
	return matching(Group, m.Groups.Include, operations)
}

// matching returns the narrowest grants that cover all names which the regular expressions can match.
func matching(kind Kind, expressions []string, operations string) (out []Grant) {
	for _, e := range slices.Compact(slices.Sorted(slices.Values(expressions))) {
		var prefix string
		var whole bool
		if re, err := regexp.Compile(strings.TrimSuffix(strings.TrimPrefix(e, "^"), "$")); err == nil {
			prefix, whole = re.LiteralPrefix()
		}
		switch {
		case prefix == "" || strings.ContainsFunc(prefix, func(r rune) bool { return !unicode.IsPrint(r) }):
			return []Grant{named(kind, anyName, operations)}
		case whole:
			out = append(out, named(kind, prefix, operations))
		default:
			out = append(out, prefixed(kind, prefix, operations))
		}
	}
	return out
}

// String formats a grant for use in a sentence, as in "Read and Describe on the group g".
func (g Grant) String() string {
	operations := strings.Join(g.Operations, ", ")
	if i := strings.LastIndex(operations, ", "); i >= 0 {
		operations = operations[:i] + " and " + operations[i+2:]
	}
	kind := strings.ReplaceAll(string(g.Kind), "-", " ")
	switch {
	case g.Kind == Cluster:
		return operations + " on the cluster"
	case g.Prefix:
		return fmt.Sprintf("%s on %ss with the prefix %q", operations, kind, g.Name)
	case g.Name == anyName:
		return fmt.Sprintf("%s on all %ss", operations, kind)
	}
	return fmt.Sprintf("%s on the %s %s", operations, kind, g.Name)
}
