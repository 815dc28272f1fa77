package acls

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/logins/users"
)

// Request is the input of one authorisation check: a principal on some host wants to do an operation on a resource.
type Request struct {
	Principal, Host           string
	Operation, Resource, Name string
}

// Authorizer decides from a cluster's ACLs whether a request is allowed. It behaves like Kafka's StandardAuthorizer, except that it has no
// super users. A test compares its decisions with those of real brokers.
type Authorizer struct {
	allowIfNoACL bool // the broker config allow.everyone.if.no.acl.found
	byPattern    map[pattern]map[string][]ledger.ACL
	byPrincipal  map[string][]ledger.ACL
}

// pattern is the set of resources to which an ACL applies: one name, or all names with a prefix. The wildcard * is represented as the empty
// prefix.
type pattern struct {
	resource, name string
	prefixed       bool
}

func patternOf(r ledger.ACL) pattern {
	if r.Pattern == "LITERAL" && r.Name == "*" {
		return pattern{resource: r.Resource, prefixed: true}
	}
	return pattern{resource: r.Resource, name: r.Name, prefixed: r.Pattern == "PREFIXED"}
}

// within reports whether q contains all the resources of p. Of any two patterns, either one contains the other, or they have no resource in
// common.
func (p pattern) within(q pattern) bool {
	if p.resource != q.resource {
		return false
	}
	if q.prefixed {
		return strings.HasPrefix(p.name, q.name)
	}
	return p == q
}

// intersect returns the resources that two patterns have in common, if there are any.
func (p pattern) intersect(q pattern) (_ pattern, ok bool) {
	if p.within(q) {
		return p, true
	}
	return q, q.within(p)
}

// sampleSuffix turns the prefix of a PREFIXED ACL into one resource name, on which requests can be tested. The suffix is not valid UTF-8,
// so no ACL contains it. An ACL for a longer prefix or for a single name therefore can't match the test name by chance.
const sampleSuffix = "\xff"

// sampleName returns one resource name that can be tested in place of all the names that p matches. The name is chosen so that any ACL that
// matches it also matches the rest of p.
func (p pattern) sampleName() string {
	const theCluster = "kafka-cluster"
	switch {
	case !p.prefixed:
		return p.name
	case p.resource == "CLUSTER" && strings.HasPrefix(theCluster, p.name):
		return theCluster
	}
	return p.name + sampleSuffix
}

// NewAuthorizer returns an Authorizer for the complete list of a cluster's ACLs. If open is true, everybody may use a resource that has no
// ACL.
func NewAuthorizer(rules []ledger.ACL, open bool) *Authorizer {
	a := &Authorizer{allowIfNoACL: open, byPattern: map[pattern]map[string][]ledger.ACL{}, byPrincipal: map[string][]ledger.ACL{}}
	for _, r := range slices.SortedFunc(slices.Values(rules), Compare) {
		// The ACLs are sorted so that messages always show the same examples.
		r = withoutFlags(r)
		p := patternOf(r)
		if a.byPattern[p] == nil {
			a.byPattern[p] = map[string][]ledger.ACL{}
		}
		a.byPattern[p][r.Principal] = append(a.byPattern[p][r.Principal], r)
		a.byPrincipal[r.Principal] = append(a.byPrincipal[r.Principal], r)
	}
	return a
}

// Allows reports whether a request is allowed.
func (a *Authorizer) Allows(q Request) bool { return a.match(q).allowed() }

// matchingACLs holds the ALLOW and DENY ACLs that apply to one request. They decide whether the request is allowed.
type matchingACLs struct {
	allows, denies []ledger.ACL
	// open is true if the resource has no ACL for any principal, and the cluster allows every request for such a resource.
	open bool
}

func (m matchingACLs) allowed() bool { return len(m.denies) == 0 && (len(m.allows) > 0 || m.open) }

func (a *Authorizer) match(q Request) matchingACLs {
	m := matchingACLs{open: a.allowIfNoACL}
	add := func(p pattern) {
		about := a.byPattern[p]
		if len(about) == 0 {
			return
		}
		m.open = false
		for _, r := range slices.Concat(about[q.Principal], about[users.Everybody]) {
			switch {
			case !coversHost(r.Host, q.Host) || !coversOperation(r, q.Operation):
			case isDeny(r):
				m.denies = append(m.denies, r)
			default:
				m.allows = append(m.allows, r)
			}
		}
	}
	add(pattern{resource: q.Resource, name: q.Name})
	for end := range len(q.Name) + 1 {
		add(pattern{resource: q.Resource, name: q.Name[:end], prefixed: true})
	}
	return m
}

// aclsFor returns the ACLs that apply to a principal, including the ACLs for all users.
func (a *Authorizer) aclsFor(principal string) []ledger.ACL {
	return slices.Concat(a.byPrincipal[principal], a.byPrincipal[users.Everybody])
}

// has reports whether the cluster has exactly the ACL r.
func (a *Authorizer) has(r ledger.ACL) bool {
	return slices.Contains(a.byPattern[patternOf(r)][r.Principal], withoutFlags(r))
}

// coversOperation reports whether the ACL r applies to an operation. As in Kafka, an ALLOW of some operations implies the right to describe
// the resource. A DENY implies no other operation.
func coversOperation(r ledger.ACL, operation string) bool {
	switch {
	case r.Operation == operation || r.Operation == "ALL":
		return true
	case isDeny(r):
		return false
	case operation == "DESCRIBE":
		return slices.Contains([]string{"READ", "WRITE", "DELETE", "ALTER"}, r.Operation)
	}
	return operation == "DESCRIBE_CONFIGS" && r.Operation == "ALTER_CONFIGS"
}

// anyHost is the host field of an ACL that applies to all hosts.
const anyHost = "*"

// coversHost reports whether an ACL's host field applies to host. Each argument may be an address or a range of addresses.
func coversHost(ofACL, host string) bool {
	if ofACL == anyHost || ofACL == host {
		return true
	}
	outer, err := netip.ParsePrefix(ofACL)
	if err != nil {
		return false
	}
	inner, err := netip.ParsePrefix(host)
	if err == nil {
		return inner.Bits() >= outer.Bits() && outer.Contains(inner.Addr())
	}
	address, err := netip.ParseAddr(host)
	return err == nil && outer.Contains(address)
}

// Operations returns the operations that brokers authorise for a type of resource. The order matters: if an ACL gives a user more rights on
// the destination than on the source, the warning names only the first such operation. So WRITE and READ come first.
func Operations(resource string) []string {
	return strings.Fields(map[string]string{
		"TOPIC":            "WRITE READ CREATE DELETE ALTER ALTER_CONFIGS DESCRIBE DESCRIBE_CONFIGS",
		"GROUP":            "READ DELETE ALTER_CONFIGS DESCRIBE DESCRIBE_CONFIGS",
		"TRANSACTIONAL_ID": "WRITE TWO_PHASE_COMMIT DESCRIBE",
		"CLUSTER":          "ALTER ALTER_CONFIGS CREATE CLUSTER_ACTION IDEMPOTENT_WRITE DESCRIBE DESCRIBE_CONFIGS",
		"DELEGATION_TOKEN": "DESCRIBE",
		"USER":             "CREATE_TOKENS DESCRIBE_TOKENS",
	}[resource])
}
