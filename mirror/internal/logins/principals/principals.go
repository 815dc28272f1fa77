// Package principals says whose ACLs and quotas a mirror copies, and under which name, if its clusters know the users by different ones.
package principals

import (
	"regexp"
	"slices"
	"strings"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/logins/users"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicrules"
)

// User begins the principal of a user.
const User = "User:"

// Anonymous is the principal of all clients without a login.
const Anonymous = User + "ANONYMOUS"

// Remedy is what to do about principals that have no name at the destination.
const Remedy = "give each an entry in the users file with its principal at both clusters, or list it in acls.exclude_principals"

// Names is the users' table as one sync of one direction sees it. With the zero value, everybody keeps its name.
type Names struct {
	Table *users.Table
	To    epoch.Side // the destination
	// Unlisted says that some listener lets clients without an entry into both clusters.
	Unlisted     bool
	Certificates *users.Certificates
}

// Differ reports whether principals are renamed.
func (n Names) Differ() bool { return n.Table != nil }

// AtDestination renames a principal of the source. If ok is false, nothing of it may be copied.
func (n Names) AtDestination(principal string) (_ string, ok bool) {
	return n.Table.Rename(principal, n.To)
}

// AtSource renames a principal of the destination.
func (n Names) AtSource(principal string) (_ string, ok bool) {
	return n.Table.Rename(principal, n.To.Other())
}

// Excluded reports whether a list matches either name of a principal of the source. Both directions share the list, and a name on it
// must neither give nor get anything.
func (n Names) Excluded(list []*regexp.Regexp, principal string) bool {
	renamed, ok := n.AtDestination(principal)
	if topicrules.Matches(list, principal) {
		return true
	}
	hasOtherName := ok && renamed != principal // ok is false if the principal has no name at the destination.
	return hasOtherName && topicrules.Matches(list, renamed)
}

// MayMove reports whether a switch may bring clients of a principal of the source to the destination. Some authorizers have
// other types than User, such as Group, and any user may belong to such a principal.
func (n Names) MayMove(principal string) bool {
	if n.Unlisted || !strings.HasPrefix(principal, User) {
		return true
	}
	// Only the brokers could say that they have no rules for subjects, and this answer must do without them.
	brokers := DefaultNaming()
	brokers.subjectRules = nil
	return slices.ContainsFunc(n.Table.All(), func(u *users.User) bool {
		possible, certain := n.Possible(u, n.To.Other(), brokers)
		return !certain || slices.Contains(possible, principal)
	})
}
