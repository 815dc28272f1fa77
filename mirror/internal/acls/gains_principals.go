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

// stranger stands for each principal that no ACL names.
const stranger = ""

// mover is somebody whose clients a switch may move.
type mover struct {
	froms, tos []string // the principals that it may have at the source and at the destination
	// otherFroms and otherTos add to those. All movers with a guess share them.
	otherFroms, otherTos []string
	// guess says why those are only possible. It is nil if the users file or the login itself gives them.
	guess *Guess
	// excluded is set for a principal that the operator has excluded. It counts only for what an ALLOW for everybody gives it.
	excluded bool
}

// move is a mover with one principal at each cluster.
type move struct {
	*mover
	from, to string
}

// moves yields each pair of principals.
func (m *mover) moves(yield func(move) bool) {
	tos := slices.Concat(m.tos, m.otherTos)
	for _, from := range slices.Concat(m.froms, m.otherFroms) {
		for _, to := range tos {
			if !yield(move{m, from, to}) {
				return
			}
		}
	}
}

// Guess is a reason why a user's principal is not known.
type Guess struct {
	User *users.User // an entry without a principal, or nil
	At   string      // "source" or "destination", for an entry
	Key  string      // or else a config in which the clusters differ
}

// movers returns the certain ones first, so that a gain is put down to a guess only if nothing else explains it.
func (c *comparison) movers() []mover {
	var certain, guessed []mover
	for _, m := range slices.Concat(c.listedMovers(), c.unlistedMovers()) {
		if m.guess == nil {
			certain = append(certain, m)
		} else {
			guessed = append(guessed, m)
		}
	}
	return append(certain, guessed...)
}

// listedMovers returns those of the users file.
func (c *comparison) listedMovers() (all []mover) {
	n := c.Names
	// A name without a DENY gains no more than the stranger does, so it needs no comparison of its own.
	othersFrom := slices.DeleteFunc(unnamed(c.from, n.AtDestination), func(p string) bool {
		return !slices.ContainsFunc(c.from.byPrincipal[p], denies)
	})
	othersTo := slices.DeleteFunc(unnamed(c.to, n.AtSource), func(p string) bool {
		return c.isLockstep(p) || c.Excluded(p)
	})
	othersFrom = slices.Insert(othersFrom, 0, stranger)
	othersTo = slices.Insert(othersTo, 0, stranger)
	for _, u := range n.Table.All() {
		froms, fromCertain := n.Possible(u, n.To.Other(), c.SourceBrokers.Naming)
		tos, toCertain := n.Possible(u, n.To, c.DestinationBrokers.Naming)
		m := mover{froms: froms, tos: tos, excluded: c.Excluded(u.Principals[0]) || c.Excluded(u.Principals[1])}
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

// unlistedMovers returns those whose logins pass through to both clusters.
func (c *comparison) unlistedMovers() (all []mover) {
	n := c.Names
	names := named(c.from)
	for _, p := range named(c.to) {
		if c.touchesSource(p) {
			names = append(names, p)
		}
	}
	slices.Sort(names)
	differing := c.SourceBrokers.Naming.Differs(c.DestinationBrokers.Naming)
	for _, p := range append(slices.Compact(names), stranger) {
		isUser := p == stranger || strings.HasPrefix(p, principals.User)
		_, renamed := n.AtDestination(p)
		_, isAnothersName := n.AtSource(p)
		_, knownToSource := c.from.byPrincipal[p]
		switch {
		case n.Differ() && isUser && !n.Unlisted: // no listener lets it in
		case n.Differ() && renamed: // its entry makes it a mover
		case n.Differ() && isAnothersName && !knownToSource: // it is an entry's name at the destination
		case c.isLockstep(p) && p != principals.Anonymous: // no client may have its login
		default:
			// Clients without a login share Lockstep's principal if it has none either, and that needs its rights.
			m := mover{froms: []string{p}, tos: []string{p}, excluded: c.Excluded(cmp.Or(p, principals.User+anyEnding)) || c.isLockstep(p)}
			all = append(all, m)
			if differing != "" {
				all = append(all, mover{froms: m.froms, tos: []string{stranger}, guess: &Guess{Key: differing}, excluded: m.excluded})
			}
		}
	}
	return all
}

// named returns the principals that a cluster's ACLs name.
func named(a *Authorizer) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(a.byPrincipal)), func(p string) bool { return p == users.Everybody })
}

// unnamed returns those of them that no entry of the users file renames.
func unnamed(a *Authorizer, rename func(string) (string, bool)) []string {
	return slices.DeleteFunc(named(a), func(p string) bool {
		_, ok := rename(p)
		return ok
	})
}

// isLockstep reports whether a principal of the destination is that of a Lockstep. The login doesn't always tell, but nobody else has
// an ACL that names the ledger.
func (c *comparison) isLockstep(principal string) bool {
	if principal == c.Own {
		return true
	}
	onLedger := c.to.byPattern[pattern{resource: "TOPIC", name: ledger.Topic}][principal]
	return slices.ContainsFunc(onLedger, func(r ledger.ACL) bool { return !denies(r) && coversOperation(r, "READ") })
}

// touchesSource reports whether a principal of the destination may use anything that the source has too. One that may not belongs
// to the destination alone, such as another tenant of a shared cluster, and has no clients to move.
func (c *comparison) touchesSource(principal string) bool {
	return slices.ContainsFunc(c.to.byPrincipal[principal], func(r ledger.ACL) bool {
		p := patternOf(r)
		shared := c.Copies[r] || c.from.byPattern[p] != nil || len(c.topicsOf(p)) > 0
		return shared && !denies(r)
	})
}
