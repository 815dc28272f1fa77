// Package principals handles users that have different principals on the two clusters. It decides whose ACLs and quotas a mirror copies,
// and under which principal.
package principals

import (
	"regexp"
	"slices"
	"strings"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/logins/users"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicrules"
)

// User is the prefix of a user's principal.
const User = "User:"

// Anonymous is the principal of all clients without a login.
const Anonymous = User + "ANONYMOUS"

// Remedy is the advice to the operator about principals that have no counterpart at the destination.
const Remedy = "give each an entry in the users file with its principal at both clusters, or list it in acls.exclude_principals"

// Translator translates users' principals between the source and the destination of one mirror, according to the users file. One sync of
// ACLs or quotas uses one Translator. The zero value leaves every principal unchanged.
type Translator struct {
	Table *users.Table
	To    epoch.Side // which of the two clusters is the destination
	// AllowsUnlisted is true if some listener lets clients without an entry in the users file reach both clusters.
	AllowsUnlisted bool
	Certificates   *users.Certificates
}

// Renames reports whether principals are translated at all, which is the case if there is a users file.
func (n Translator) Renames() bool { return n.Table != nil }

// AtDestination translates a principal of the source to the destination's. If ok is false, the principal's ACLs and quotas must not be
// copied.
func (n Translator) AtDestination(principal string) (_ string, ok bool) {
	return n.Table.Rename(principal, n.To)
}

// AtSource translates a principal of the destination to the source's.
func (n Translator) AtSource(principal string) (_ string, ok bool) {
	return n.Table.Rename(principal, n.To.Other())
}

// Excluded reports whether list matches a principal of the source, or its translation for the destination. Both directions of mirroring
// share the list, and nothing may be copied from or to a principal on the list.
func (n Translator) Excluded(list []*regexp.Regexp, principal string) bool {
	renamed, ok := n.AtDestination(principal)
	if topicrules.Matches(list, principal) {
		return true
	}
	hasOtherName := ok && renamed != principal // ok is false if the users file has no translation for the principal.
	return hasOtherName && topicrules.Matches(list, renamed)
}

// MayMove reports whether a switch may move any client that has the given source principal. Some authorizers have principal types other
// than User, such as Group. Any user may belong to such a principal, so the result for it is true.
func (n Translator) MayMove(principal string) bool {
	if n.AllowsUnlisted || !strings.HasPrefix(principal, User) {
		return true
	}
	// MayMove doesn't query the brokers' configs, and assumes Kafka's defaults. The exception is ssl.principal.mapping.rules, which is
	// treated as unknown. So a principal that comes from a certificate counts as uncertain.
	brokers := DefaultMappingRules()
	brokers.subjectRules = nil
	return slices.ContainsFunc(n.Table.All(), func(u *users.User) bool {
		possible, certain := n.PossiblePrincipals(u, n.To.Other(), brokers)
		return !certain || slices.Contains(possible, principal)
	})
}
