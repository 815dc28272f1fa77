package acls

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/logins/users"
)

// Request is what a broker asks its authorizer.
type Request struct {
	Principal, Host           string
	Operation, Resource, Name string
}

// Authorizer decides as Kafka's StandardAuthorizer does, for all but super users. A test holds it against real brokers.
type Authorizer struct {
	open        bool // allow.everyone.if.no.acl.found
	byPattern   map[pattern]map[string][]ledger.ACL
	byPrincipal map[string][]ledger.ACL
}

// pattern is a set of resources: one name, or all names with a prefix. The name * is the empty prefix.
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

// within reports whether q has all the resources of p. Two patterns either lie one within the other, or share nothing.
func (p pattern) within(q pattern) bool {
	if p.resource != q.resource {
		return false
	}
	if q.prefixed {
		return strings.HasPrefix(p.name, q.name)
	}
	return p == q
}

// shared returns the resources that two patterns have in common, if there are any.
func (p pattern) shared(q pattern) (_ pattern, ok bool) {
	if p.within(q) {
		return p, true
	}
	return q, q.within(p)
}

// anyEnding ends a name that no ACL can have, because it is no UTF-8.
const anyEnding = "\xff"

// sample returns a name to which only those ACLs apply that apply to all names of the pattern.
func (p pattern) sample() string {
	const theCluster = "kafka-cluster"
	switch {
	case !p.prefixed:
		return p.name
	case p.resource == "CLUSTER" && strings.HasPrefix(theCluster, p.name):
		return theCluster
	}
	return p.name + anyEnding
}

// NewAuthorizer takes all of a cluster's ACLs. open says that everybody may use a resource without any.
func NewAuthorizer(rules []ledger.ACL, open bool) *Authorizer {
	a := &Authorizer{open: open, byPattern: map[pattern]map[string][]ledger.ACL{}, byPrincipal: map[string][]ledger.ACL{}}
	for _, r := range slices.SortedFunc(slices.Values(rules), Compare) { // so that messages keep their examples
		r = bare(r)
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

// matches are the ACLs that apply to a request.
type matches struct {
	allows, denies []ledger.ACL
	open           bool // the resource has no ACL for anybody, and the cluster allows all requests for such a one
}

func (m matches) allowed() bool { return len(m.denies) == 0 && (len(m.allows) > 0 || m.open) }

func (a *Authorizer) match(q Request) matches {
	m := matches{open: a.open}
	add := func(p pattern) {
		about := a.byPattern[p]
		if len(about) == 0 {
			return
		}
		m.open = false
		for _, r := range slices.Concat(about[q.Principal], about[users.Everybody]) {
			switch {
			case !coversHost(r.Host, q.Host) || !coversOperation(r, q.Operation):
			case denies(r):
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

// of returns the ACLs that apply to a principal.
func (a *Authorizer) of(principal string) []ledger.ACL {
	return slices.Concat(a.byPrincipal[principal], a.byPrincipal[users.Everybody])
}

// has reports whether the cluster has an ACL.
func (a *Authorizer) has(r ledger.ACL) bool {
	return slices.Contains(a.byPattern[patternOf(r)][r.Principal], bare(r))
}

// coversOperation lets an ALLOW imply the right to describe. A DENY implies nothing.
func coversOperation(r ledger.ACL, operation string) bool {
	switch {
	case r.Operation == operation || r.Operation == "ALL":
		return true
	case denies(r):
		return false
	case operation == "DESCRIBE":
		return slices.Contains([]string{"READ", "WRITE", "DELETE", "ALTER"}, r.Operation)
	}
	return operation == "DESCRIBE_CONFIGS" && r.Operation == "ALTER_CONFIGS"
}

// anyHost is the host of an ACL that applies to all.
const anyHost = "*"

// coversHost takes an address or a range of addresses for either host.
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

// Operations returns those that brokers ask about for a type of resource. Writing and reading come first, because messages name
// the first that fits.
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
