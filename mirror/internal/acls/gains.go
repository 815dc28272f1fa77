package acls

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/logins/users"
	"github.com/lockstep-kafka/lockstep/mirror/internal/logins/principals"
)

// Clusters holds all that decides what the users of a source may do there and at a destination.
type Clusters struct {
	Source, Destination               []ledger.ACL // all of them, selected or not
	SourceBrokers, DestinationBrokers Brokers
	Names                             principals.Names

	// Selects reports whether the mirror selects the resource of an ACL, and Excluded whether it leaves a principal out.
	Selects  func(ledger.ACL) bool
	Excluded func(principal string) bool
	Copies   map[ledger.ACL]bool // the destination's ACLs that Lockstep has added
	Topics   []string            // the mirrored ones, sorted
	Own      string              // Lockstep's principal at the destination
}

// Gain is a request that the source refuses and the destination may allow.
type Gain struct {
	Request // with the user's principal at the destination, which is "" if no ACL names it
	// Rule is the source's DENY that doesn't hold at the destination, or else the destination's ALLOW that the source lacks. It is zero
	// if the destination allows the request because the resource has no ACL.
	Rule  ledger.ACL
	Guess *Guess // nil if it is certain that the user has these principals
}

// Gains returns one gain for each ACL that causes any. If there is none, then whatever the source refuses a user who may move, the
// destination refuses too, with one exception: the destination's own ACLs and its default may allow what is neither selected nor
// mirrored, unless the source has a DENY for that. Otherwise clients could never return to a cluster that has more than was mirrored.
func (c Clusters) Gains() []Gain {
	compared := &comparison{
		Clusters: c,
		from:     NewAuthorizer(c.Source, c.SourceBrokers.Open),
		to:       NewAuthorizer(c.Destination, c.DestinationBrokers.Open),
		blamed:   map[ledger.ACL]bool{},
		doubted:  map[Guess]bool{},
	}
	compared.sourcePatterns = compared.from.patterns()
	compared.run()
	return compared.gains
}

// comparison is one run of [Clusters.Gains].
type comparison struct {
	Clusters
	from, to       *Authorizer
	sourcePatterns []pattern

	gains   []Gain
	blamed  map[ledger.ACL]bool // the Rule of each certain gain
	doubted map[Guess]bool      // the Guess of each other one
}

// run tries only the ACLs that one cluster lacks, because a gain needs one of those. So clusters that are in step cost one lookup
// for each ACL.
func (c *comparison) run() {
	everybody := move{from: users.Everybody, to: users.Everybody}
	commonDenies := c.lostDenies(everybody)
	commonAllows := c.extraAllows(everybody)
	unguarded := c.unguarded()
	for _, mover := range c.movers() {
		for m := range mover.moves {
			if m.guess != nil && c.doubted[*m.guess] {
				break
			}
			for _, deny := range slices.Concat(c.lostDenies(m), commonDenies) {
				c.tryDeny(m, deny)
			}
			for _, allow := range slices.Concat(c.extraAllows(m), commonAllows) {
				c.tryAllow(m, allow)
			}
			c.tryUnguarded(m, unguarded)
		}
	}
}

// lostDenies returns the DENY rules in a mover's own name that the destination lacks. One for a host counts as lacking, because the
// destination may see the same client under another address: that of another instance, or of Lockstep and no longer the client's.
func (c *comparison) lostDenies(m move) (lost []ledger.ACL) {
	for _, r := range c.from.byPrincipal[m.from] {
		held := r.Host == anyHost && c.to.has(of(m.to, r))
		if denies(r) && !held {
			lost = append(lost, r)
		}
	}
	return lost
}

// extraAllows returns the ALLOW rules in a mover's own name that the source lacks.
func (c *comparison) extraAllows(m move) (extra []ledger.ACL) {
	for _, r := range c.to.byPrincipal[m.to] {
		if !denies(r) && !c.from.has(of(m.from, r)) {
			extra = append(extra, r)
		}
	}
	return extra
}

// unguarded returns the selected resources that the destination leaves open to everybody, as far as the source may tell them apart.
func (c *comparison) unguarded() []pattern {
	if !c.to.open {
		return nil
	}
	all := slices.Clone(c.sourcePatterns)
	for _, topic := range c.Topics {
		all = append(all, pattern{resource: "TOPIC", name: topic})
	}
	for _, resource := range []string{"TOPIC", "GROUP", "TRANSACTIONAL_ID", "CLUSTER"} {
		all = append(all, pattern{resource: resource, prefixed: true})
	}
	return slices.DeleteFunc(all, func(p pattern) bool {
		q := Request{Resource: p.resource, Name: p.sample()}
		return !c.to.match(q).open || c.from.match(q).open || !c.selectsResource(q)
	})
}

// patterns puts topics first, which make the plainest examples.
func (a *Authorizer) patterns() []pattern {
	rank := func(p pattern) string { return strings.TrimPrefix(p.resource, "TOPIC") }
	return slices.SortedFunc(maps.Keys(a.byPattern), func(p, q pattern) int {
		return cmp.Or(cmp.Compare(rank(p), rank(q)), cmp.Compare(p.sample(), q.sample()))
	})
}

func (c *comparison) selectsResource(q Request) bool {
	return c.isMirrored(q) || c.Selects(ledger.ACL{Resource: q.Resource, Name: q.Name, Pattern: "LITERAL"})
}

func (c *comparison) isMirrored(q Request) bool {
	_, found := slices.BinarySearch(c.Topics, q.Name)
	return found && q.Resource == "TOPIC"
}

// topicsOf returns the mirrored topics that a pattern has.
func (c *comparison) topicsOf(p pattern) []string {
	first, _ := slices.BinarySearch(c.Topics, p.name)
	end := first
	for end < len(c.Topics) && (pattern{resource: "TOPIC", name: c.Topics[end]}).within(p) {
		end++
	}
	return c.Topics[first:end]
}

// counts reports whether an ALLOW of the destination is compared on all its resources.
func (c *comparison) counts(allow ledger.ACL) bool { return c.Copies[allow] || c.Selects(allow) }

// tryDeny looks wherever a DENY of the source meets an ALLOW of the destination.
func (c *comparison) tryDeny(m move, deny ledger.ACL) {
	if c.known(m, deny) {
		return
	}
	denied := patternOf(deny)
	c.try(m, deny, denied, deny.Host)
	for _, allow := range c.to.of(m.to) {
		both, overlap := denied.shared(patternOf(allow))
		switch {
		case denies(allow) || !overlap:
		case coversHost(deny.Host, allow.Host):
			c.try(m, deny, both, allow.Host)
		default:
			c.try(m, deny, both, deny.Host)
		}
	}
}

// tryAllow looks at the resources of an ALLOW of the destination.
func (c *comparison) tryAllow(m move, allow ledger.ACL) {
	if c.known(m, allow) {
		return
	}
	allowed := patternOf(allow)
	if !c.counts(allow) {
		for _, topic := range c.topicsOf(allowed) {
			c.try(m, allow, pattern{resource: "TOPIC", name: topic}, allow.Host)
		}
		return
	}
	c.try(m, allow, allowed, allow.Host)
	if !c.from.open || !allowed.prefixed {
		return
	}
	// An open source may allow these resources in general, and yet refuse the few that have an ACL for somebody else.
	for _, p := range c.sourcePatterns {
		if p.within(allowed) {
			c.try(m, allow, p, allow.Host)
		}
	}
}

// tryUnguarded looks at the resources that the destination leaves open.
func (c *comparison) tryUnguarded(m move, unguarded []pattern) {
	for _, p := range unguarded {
		if c.known(m, ledger.ACL{}) {
			return
		}
		c.try(m, ledger.ACL{}, p, anyHost)
	}
}

// known reports whether a gain was found already that would be told in the same words.
func (c *comparison) known(m move, rule ledger.ACL) bool {
	if c.blamed[rule] {
		return true // A certain gain names this rule already.
	}
	// m is a user who moves. It has a guess if it is not known which principal the brokers give that user. Such a doubt is reported only
	// once, whatever the rule.
	return m.guess != nil && c.doubted[*m.guess]
}

// try notes a gain if a rule causes one for some operation on a sample of a pattern.
func (c *comparison) try(m move, rule ledger.ACL, p pattern, host string) {
	for _, operation := range Operations(p.resource) {
		q := Request{Host: host, Operation: operation, Resource: p.resource, Name: p.sample()}
		if c.known(m, rule) || !slices.Contains(c.causes(m, q), rule) {
			continue
		}
		q.Principal = m.to
		c.gains = append(c.gains, Gain{Request: q, Rule: rule, Guess: m.guess})
		if m.guess == nil {
			c.blamed[rule] = true
		} else {
			c.doubted[*m.guess] = true
		}
	}
}

// causes returns each [Gain].Rule by which a mover gains a request.
func (c *comparison) causes(m move, q Request) []ledger.ACL {
	q.Principal = m.from
	was := c.from.match(q)
	if was.allowed() {
		return nil
	}
	q.Principal = m.to
	will := c.to.match(q)
	if m.excluded {
		will.allows = slices.DeleteFunc(will.allows, func(r ledger.ACL) bool { return r.Principal != users.Everybody })
		will.open = false
	} else { // see lostDenies
		will.denies = slices.DeleteFunc(will.denies, func(r ledger.ACL) bool { return r.Host != anyHost })
	}
	switch {
	case !will.allowed():
		return nil
	case len(was.denies) > 0:
		return was.denies
	case will.open && c.selectsResource(q):
		return []ledger.ACL{{}}
	case c.isMirrored(q):
		return will.allows
	}
	return slices.DeleteFunc(will.allows, func(r ledger.ACL) bool { return !c.counts(r) })
}
