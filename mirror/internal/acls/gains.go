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

// Clusters holds the ACLs, broker configs and principal names of a source and a destination. It is the input for finding the rights that
// users would gain by moving to the destination.
type Clusters struct {
	Source, Destination               []ledger.ACL // all ACLs, including those that the mirror doesn't select
	SourceBrokers, DestinationBrokers BrokerConfigs
	Names                             principals.Translator

	// Selects reports whether the mirror selects the resource of an ACL. Excluded reports whether the mirror's configuration excludes a
	// principal.
	Selects      func(ledger.ACL) bool
	Excluded     func(principal string) bool
	Copies       map[ledger.ACL]bool // the destination's ACLs that Lockstep has added
	Topics       []string            // the mirrored topics, sorted
	OwnPrincipal string              // Lockstep's principal at the destination
}

// Gain is a right that a user would gain by moving to the destination: a request that the source's ACLs refuse and the destination's ACLs
// may allow.
type Gain struct {
	// Request is the request that the source refuses. Its Principal is the user's principal at the destination. An empty Principal stands
	// for any user that no ACL mentions.
	Request
	// Rule is the ACL that causes the gain: a DENY of the source that has no effect at the destination, or an ALLOW that only the
	// destination has. Rule is zero if the destination allows the request because the resource has no ACL.
	Rule  ledger.ACL
	Guess *Guess // nil if the user's principals are known for certain
}

// Gains finds the rights that users would gain by moving to the destination. It returns one example for each ACL that causes a gain. An
// empty result means that the destination refuses every request that the source refuses. Users who can't move are not checked.
//
// There is one exception, for resources that are outside the mirror: those that are not a mirrored topic, and whose ACLs the mirror is not
// configured to copy. The destination may allow more on these, through its own ACLs or through allow.everyone.if.no.acl.found. That counts
// as a gain only if the source has a DENY for the request. Without this exception, clients could never return to a cluster that has more
// resources than were mirrored.
func (c Clusters) Gains() []Gain {
	compared := &comparison{
		Clusters:        c,
		from:            NewAuthorizer(c.Source, c.SourceBrokers.AllowIfNoACL),
		to:              NewAuthorizer(c.Destination, c.DestinationBrokers.AllowIfNoACL),
		reportedRules:   map[ledger.ACL]bool{},
		reportedGuesses: map[Guess]bool{},
	}
	compared.sourcePatterns = compared.from.sortedPatterns()
	compared.run()
	return compared.gains
}

// comparison holds the state of one call of [Clusters.Gains], which searches two clusters' ACLs for rights that users would gain on the
// destination.
type comparison struct {
	Clusters
	from, to       *Authorizer
	sourcePatterns []pattern

	gains         []Gain
	reportedRules map[ledger.ACL]bool // the ACLs that cause the certain gains found so far
	// If a user's principal is uncertain, the user's extra rights are reported once for each reason for the uncertainty. reportedGuesses
	// holds the reasons that have been reported.
	reportedGuesses map[Guess]bool
}

// run finds the rights that users would have on the destination but not on the source, and appends them to c.gains. Only an ACL that exists
// on just one cluster can cause such a right, so run examines only those ACLs. If the clusters have the same ACLs, the cost is one lookup
// for each ACL.
func (c *comparison) run() {
	everybody := principalPair{from: users.Everybody, to: users.Everybody}
	commonDenies := c.missingDenies(everybody)
	commonAllows := c.extraAllows(everybody)
	unguarded := c.unguarded()
	for _, user := range c.movingUsers() {
		for m := range user.pairs {
			if m.guess != nil && c.reportedGuesses[*m.guess] {
				break
			}
			for _, deny := range slices.Concat(c.missingDenies(m), commonDenies) {
				c.checkDeny(m, deny)
			}
			for _, allow := range slices.Concat(c.extraAllows(m), commonAllows) {
				c.checkAllow(m, allow)
			}
			c.checkUnguarded(m, unguarded)
		}
	}
}

// missingDenies returns the source's DENY ACLs that are missing on the destination. It considers only ACLs that name exactly the principal
// m.from.
//
// A DENY for a specific host always counts as missing, because the destination may see the same client under another address. For example,
// a broker sees Lockstep's address if the client connects through Lockstep, and each instance has a different address.
func (c *comparison) missingDenies(m principalPair) (lost []ledger.ACL) {
	for _, r := range c.from.byPrincipal[m.from] {
		present := r.Host == anyHost && c.to.has(withPrincipal(m.to, r))
		if isDeny(r) && !present {
			lost = append(lost, r)
		}
	}
	return lost
}

// extraAllows returns the destination's ALLOW ACLs for exactly the principal m.to that the source doesn't have.
func (c *comparison) extraAllows(m principalPair) (extra []ledger.ACL) {
	for _, r := range c.to.byPrincipal[m.to] {
		if !isDeny(r) && !c.from.has(withPrincipal(m.from, r)) {
			extra = append(extra, r)
		}
	}
	return extra
}

// unguarded returns the resources that have no ACL on the destination, if the destination lets everybody use such resources. It omits those
// that everybody may use on the source for the same reason. It also omits those that are neither mirrored nor selected for copying ACLs.
//
// The candidates are the resources in the source's ACLs, the mirrored topics, and the wildcard of each type of resource.
func (c *comparison) unguarded() []pattern {
	if !c.to.allowIfNoACL {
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
		q := Request{Resource: p.resource, Name: p.sampleName()}
		return !c.to.match(q).open || c.from.match(q).open || !c.selectsResource(q)
	})
}

// sortedPatterns returns the patterns of all ACLs. Topics come first, because they make the clearest examples in messages.
func (a *Authorizer) sortedPatterns() []pattern {
	rank := func(p pattern) string { return strings.TrimPrefix(p.resource, "TOPIC") }
	return slices.SortedFunc(maps.Keys(a.byPattern), func(p, q pattern) int {
		return cmp.Or(cmp.Compare(rank(p), rank(q)), cmp.Compare(p.sampleName(), q.sampleName()))
	})
}

func (c *comparison) selectsResource(q Request) bool {
	return c.isMirrored(q) || c.Selects(ledger.ACL{Resource: q.Resource, Name: q.Name, Pattern: "LITERAL"})
}

func (c *comparison) isMirrored(q Request) bool {
	_, found := slices.BinarySearch(c.Topics, q.Name)
	return found && q.Resource == "TOPIC"
}

// topicsOf returns the mirrored topics that match a pattern.
func (c *comparison) topicsOf(p pattern) []string {
	first, _ := slices.BinarySearch(c.Topics, p.name)
	end := first
	for end < len(c.Topics) && (pattern{resource: "TOPIC", name: c.Topics[end]}).within(p) {
		end++
	}
	return c.Topics[first:end]
}

// comparedFully reports whether all resources of the destination's ACL allow must be checked for rights that the source doesn't grant. That
// is the case if Lockstep has created the ACL, or if the mirror is configured to copy ACLs for its resource. Otherwise only the mirrored
// topics are checked.
func (c *comparison) comparedFully(allow ledger.ACL) bool { return c.Copies[allow] || c.Selects(allow) }

// checkDeny searches for requests that the source's ACL deny forbids, and that the destination would allow for the user m. It first tests
// the DENY's resources as a whole. Then, for each ALLOW on the destination, it tests the resources that both ACLs cover.
func (c *comparison) checkDeny(m principalPair, deny ledger.ACL) {
	if c.alreadyReported(m, deny) {
		return
	}
	denied := patternOf(deny)
	c.checkPattern(m, deny, denied, deny.Host)
	for _, allow := range c.to.aclsFor(m.to) {
		both, overlap := denied.intersect(patternOf(allow))
		switch {
		case isDeny(allow) || !overlap:
		case coversHost(deny.Host, allow.Host):
			c.checkPattern(m, deny, both, allow.Host)
		default:
			c.checkPattern(m, deny, both, deny.Host)
		}
	}
}

// checkAllow searches for requests that the destination's ACL allow permits for the user m, and that the source refuses.
func (c *comparison) checkAllow(m principalPair, allow ledger.ACL) {
	if c.alreadyReported(m, allow) {
		return
	}
	allowed := patternOf(allow)
	if !c.comparedFully(allow) {
		for _, topic := range c.topicsOf(allowed) {
			c.checkPattern(m, allow, pattern{resource: "TOPIC", name: topic}, allow.Host)
		}
		return
	}
	c.checkPattern(m, allow, allowed, allow.Host)
	if !c.from.allowIfNoACL || !allowed.prefixed {
		return
	}
	// The source lets everybody use resources without ACLs. So it may allow most resources with this prefix, and yet refuse the few that
	// have an ACL for another principal.
	for _, p := range c.sourcePatterns {
		if p.within(allowed) {
			c.checkPattern(m, allow, p, allow.Host)
		}
	}
}

// checkUnguarded searches for requests of the user m that the source refuses, and that the destination allows because the resource has no
// ACL there. unguarded lists the resources without an ACL.
func (c *comparison) checkUnguarded(m principalPair, unguarded []pattern) {
	for _, p := range unguarded {
		if c.alreadyReported(m, ledger.ACL{}) {
			return
		}
		c.checkPattern(m, ledger.ACL{}, p, anyHost)
	}
}

// alreadyReported reports whether another finding for this user and ACL would only repeat a message. That is the case if an extra right on
// the destination has been reported for the same ACL. If the user's principal is uncertain, it is also the case if the reason for the
// uncertainty has been reported.
func (c *comparison) alreadyReported(m principalPair, rule ledger.ACL) bool {
	if c.reportedRules[rule] {
		return true // This ACL has been reported already, for a user whose principals are known for certain.
	}
	// m.guess is set if it is not known which principal the brokers give the user. Each such doubt is reported only once, whatever the ACL.
	return m.guess != nil && c.reportedGuesses[*m.guess]
}

// checkPattern tests each operation for the user m, on one resource name that represents the pattern p. It looks for an operation that the
// source refuses and the destination allows, because of the given ACL. It appends such an operation to c.gains.
func (c *comparison) checkPattern(m principalPair, rule ledger.ACL, p pattern, host string) {
	for _, operation := range Operations(p.resource) {
		q := Request{Host: host, Operation: operation, Resource: p.resource, Name: p.sampleName()}
		if c.alreadyReported(m, rule) || !slices.Contains(c.causes(m, q), rule) {
			continue
		}
		q.Principal = m.to
		c.gains = append(c.gains, Gain{Request: q, Rule: rule, Guess: m.guess})
		if m.guess == nil {
			c.reportedRules[rule] = true
		} else {
			c.reportedGuesses[*m.guess] = true
		}
	}
}

// causes checks whether the source refuses the request q for the principal m.from, while the destination allows it for m.to. If so, causes
// returns the ACLs that are responsible, as values for [Gain].Rule. Otherwise the result is empty.
func (c *comparison) causes(m principalPair, q Request) []ledger.ACL {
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
	} else { // Ignore each DENY for a specific host, because the destination may see the client under another address.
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
	return slices.DeleteFunc(will.allows, func(r ledger.ACL) bool { return !c.comparedFully(r) })
}
