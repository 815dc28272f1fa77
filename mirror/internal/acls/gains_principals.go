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

// unknownPrincipal represents every principal that appears in no ACL.
const unknownPrincipal = ""

// movingUser is a Kafka user whose clients a switch may move to the destination, with the principals that the user may have on each
// cluster. The user's rights on the two clusters are compared.
type movingUser struct {
	froms, tos []string // the user's possible principals at the source and at the destination
	// otherFroms and otherTos are set only if the user's principal at that cluster is uncertain. The user might then be any principal in
	// the cluster's ACLs that the users file doesn't map. These candidates are the same for all such users, so the slices are shared.
	otherFroms, otherTos []string
	// guess says why the principals are uncertain. It is nil if the users file or the login itself determines the principals.
	guess *Guess
	// excluded is true if the principal's ACLs are not copied, normally because of acls.exclude_principals. The destination's ALLOW ACLs
	// for that principal are then ignored, and only those for all users count.
	excluded bool
}

// principalPair is a user's principal at the source, together with the same user's principal at the destination. The two are compared to
// find rights that the user would gain by moving. A user whose principals are uncertain has one pair for each possibility.
type principalPair struct {
	*movingUser
	from, to string
}

// pairs yields each combination of a possible source principal and a possible destination principal.
func (m *movingUser) pairs(yield func(principalPair) bool) {
	tos := slices.Concat(m.tos, m.otherTos)
	for _, from := range slices.Concat(m.froms, m.otherFroms) {
		for _, to := range tos {
			if !yield(principalPair{m, from, to}) {
				return
			}
		}
	}
}

// Guess is the reason why Lockstep can't be sure which principal a cluster gives a user. Either the user's entry in the users file has no
// principal, or the clusters map logins to principals differently.
type Guess struct {
	User *users.User // the entry of the users file that has no principal, or nil
	At   string      // if User is set: the cluster without a principal, "source" or "destination"
	Key  string      // if User is nil: the broker config in which the clusters differ
}

// movingUsers returns all users who may move to the destination. The users whose principals are known for certain come first, and those
// whose principals must be guessed come last. So a message about extra rights on the destination rests on a guess only if no known
// principal has those rights.
func (c *comparison) movingUsers() []movingUser {
	var certain, guessed []movingUser
	for _, m := range slices.Concat(c.listedUsers(), c.unlistedUsers()) {
		if m.guess == nil {
			certain = append(certain, m)
		} else {
			guessed = append(guessed, m)
		}
	}
	return append(certain, guessed...)
}

// listedUsers returns the users that have an entry in the users file.
func (c *comparison) listedUsers() (all []movingUser) {
	n := c.Names
	// If a user's principal is uncertain, several candidates are tried, to find rights that the user has only on the destination. One
	// candidate is always unknownPrincipal, which no ACL mentions. Only a DENY can give a source principal fewer rights than that
	// candidate, so source principals without a DENY are left out.
	othersFrom := slices.DeleteFunc(unmappedPrincipals(c.from, n.AtDestination), func(p string) bool {
		return !slices.ContainsFunc(c.from.byPrincipal[p], isDeny)
	})
	othersTo := slices.DeleteFunc(unmappedPrincipals(c.to, n.AtSource), func(p string) bool {
		return c.isLockstep(p) || c.Excluded(p)
	})
	othersFrom = slices.Insert(othersFrom, 0, unknownPrincipal)
	othersTo = slices.Insert(othersTo, 0, unknownPrincipal)
	for _, u := range n.Table.All() {
		froms, fromCertain := n.PossiblePrincipals(u, n.To.Other(), c.SourceBrokers.Naming)
		tos, toCertain := n.PossiblePrincipals(u, n.To, c.DestinationBrokers.Naming)
		m := movingUser{froms: froms, tos: tos, excluded: c.Excluded(u.Principals[0]) || c.Excluded(u.Principals[1])}
		if !fromCertain {
			m.otherFroms = othersFrom
			m.guess = &Guess{User: u, At: "source"}
		}
		if !toCertain {
			m.otherTos = othersTo
			m.guess = &Guess{User: u, At: "destination"}
		}
		all = append(all, m)
	}
	return all
}

// unlistedUsers returns the users that have no entry in the users file, and whose logins pass through to both clusters.
func (c *comparison) unlistedUsers() (all []movingUser) {
	n := c.Names
	names := aclPrincipals(c.from)
	for _, p := range aclPrincipals(c.to) {
		if c.usesSourceResources(p) {
			names = append(names, p)
		}
	}
	slices.Sort(names)
	differing := c.SourceBrokers.Naming.DifferingKey(c.DestinationBrokers.Naming)
	for _, p := range append(slices.Compact(names), unknownPrincipal) {
		isUser := p == unknownPrincipal || strings.HasPrefix(p, principals.User)
		_, renamed := n.AtDestination(p)
		_, isAnothersName := n.AtSource(p)
		_, knownToSource := c.from.byPrincipal[p]
		switch {
		case n.Renames() && isUser && !n.AllowsUnlisted: // No listener accepts a user without an entry.
		case n.Renames() && renamed: // The user has an entry, so listedUsers covers the user.
		case n.Renames() && isAnothersName && !knownToSource: // This is the destination principal of a user with an entry.
		case c.isLockstep(p) && p != principals.Anonymous: // No client may use Lockstep's login.
		default:
			// If Lockstep has no login, it is ANONYMOUS, like all clients without a login. The destination's ALLOW ACLs for that principal
			// are then needed by Lockstep itself. Setting excluded keeps them from being reported as extra rights of clients.
			m := movingUser{
				froms:    []string{p},
				tos:      []string{p},
				excluded: c.Excluded(cmp.Or(p, principals.User+sampleSuffix)) || c.isLockstep(p),
			}
			all = append(all, m)
			if differing != "" {
				all = append(all, movingUser{
					froms:    m.froms,
					tos:      []string{unknownPrincipal},
					guess:    &Guess{Key: differing},
					excluded: m.excluded,
				})
			}
		}
	}
	return all
}

// aclPrincipals returns the principals that appear in a cluster's ACLs, except for the wildcard.
func aclPrincipals(a *Authorizer) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(a.byPrincipal)), func(p string) bool { return p == users.Everybody })
}

// unmappedPrincipals returns the principals that appear in a cluster's ACLs, and that the users file doesn't map to a principal of the
// other cluster.
func unmappedPrincipals(a *Authorizer, rename func(string) (string, bool)) []string {
	return slices.DeleteFunc(aclPrincipals(a), func(p string) bool {
		_, ok := rename(p)
		return ok
	})
}

// isLockstep reports whether a principal of the destination belongs to a Lockstep installation. Lockstep's principal can't always be
// derived from its credentials. So any principal with an ACL to read the ledger topic counts too, because only Lockstep has such an ACL.
func (c *comparison) isLockstep(principal string) bool {
	if principal == c.OwnPrincipal {
		return true
	}
	onLedger := c.to.byPattern[pattern{resource: "TOPIC", name: ledger.Topic}][principal]
	return slices.ContainsFunc(onLedger, func(r ledger.ACL) bool { return !isDeny(r) && coversOperation(r, "READ") })
}

// usesSourceResources reports whether a principal of the destination has a right on any resource that the source has too. A principal
// without such a right exists only on the destination, and has no clients to move. An example is another tenant of a shared cluster.
func (c *comparison) usesSourceResources(principal string) bool {
	return slices.ContainsFunc(c.to.byPrincipal[principal], func(r ledger.ACL) bool {
		p := patternOf(r)
		shared := c.Copies[r] || c.from.byPattern[p] != nil || len(c.topicsOf(p)) > 0
		return shared && !isDeny(r)
	})
}
