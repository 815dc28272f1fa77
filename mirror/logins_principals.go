package mirror

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/logins/users"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/mirror/internal/acls"
	"github.com/lockstep-kafka/lockstep/mirror/internal/logins/principals"
)

// Renaming holds the settings for translating users' names in copied ACLs and quotas, for users who have different names on the two
// clusters. With the zero value, all users keep their names.
type Renaming struct {
	Users *users.Files
	To    epoch.Side // the mirror's destination
	// Unlisted is true if some listener lets clients into both clusters although they have no entry in Users.
	Unlisted bool
	// Certificates are the client certificates that the listeners present to the brokers. If it is nil, the brokers get each user's own
	// certificate.
	Certificates *users.Certificates
}

// names returns a snapshot of the table of users' names. A sync uses one snapshot, so that a reload can't change the table halfway through.
func (r Renaming) names() principals.Translator {
	return principals.Translator{Table: r.Users.Table(), To: r.To, AllowsUnlisted: r.Unlisted, Certificates: r.Certificates}
}

// selectRules returns the source's rules that the mirror is to copy.
func (o *ACLOptions) selectRules(all []ledger.ACL, n principals.Translator, topics *TopicFilter) []ledger.ACL {
	rules := o.rules()
	filter := topics.rules()
	own := principals.User + o.Quotas.SourceUser
	leftOut := func(principal string) bool {
		// Lockstep's own user can't have an entry in the table of users. Its rules are left out, so that no message demands such an entry.
		isOwn := n.Renames() && principal == own && own != principals.Anonymous
		return isOwn || n.Excluded(o.Users, principal)
	}
	selected := func(r ledger.ACL) bool { return !leftOut(r.Principal) && acls.Selects(rules, r, filter) }
	// A DENY rule that is not selected is still copied if it restricts a selected ALLOW rule. Otherwise the user would gain a right on the
	// destination.
	//
	// The exception is a DENY rule for everybody or for Lockstep. Such a rule could lock Lockstep out of its ledger, and the destination's
	// other users out of their own topics. So only the operator adds such a rule, and a switch is refused until then. own is Lockstep's
	// user on the source, and Quotas.User is its user on the destination.
	mayFollow := func(r ledger.ACL) bool {
		if leftOut(r.Principal) {
			return false // None of this principal's rules are copied.
		}
		return r.Principal != users.Everybody && r.Principal != own && r.Principal != principals.User+o.Quotas.User
	}
	return acls.Select(all, selected, mayFollow)
}

// UnnamedACLs reports the selected rules of the source whose principals have no name at the destination.
func (c Comparison) UnnamedACLs(ctx context.Context, o ACLOptions, topics *TopicFilter) ([]problem.Problem, error) {
	all, _, err := acls.List(ctx, c.Source)
	if err != nil && !errors.Is(err, kerr.SecurityDisabled) {
		return nil, listFailed(err)
	}
	names := c.Renaming.names()
	_, unnamed := acls.Rename(names, o.selectRules(all, names, topics))
	return acls.UnmappedProblems(names, unnamed), nil
}

// oppositeLedger returns the ledger of the mirror in the opposite direction, if both mirrors copy ACLs at the same time and translate
// users' names. Otherwise it returns nil. With AtOnce the result is always nil, because only one of the two mirrors then syncs ACLs (see
// aclSyncPaused).
func (s *runningMirror) oppositeLedger() *ledger.View {
	if s.o.ACLs.Renaming.Users == nil || s.o.ACLs.AtOnce {
		return nil
	}
	return s.o.SourceLedger
}

// oppositeACLs returns the rules that the mirror in the opposite direction has stored in its ledger as copied. A rule of the source that is
// missing from this list counts as an original.
//
// That conclusion is reliable only with synced, which is the same ledger after it has been read up to its end. If synced is nil, the result
// may be outdated.
func (s *runningMirror) oppositeACLs(synced *ledger.SyncedView) ([]ledger.ACL, error) {
	if synced != nil {
		return synced.ACLs(s.o.Name)
	}
	if theirs := s.oppositeLedger(); theirs != nil {
		return theirs.ACLs(s.o.Name)
	}
	return nil, nil
}

// sourceACLs lists the source's rules. theirs is the ledger of the mirror in the opposite direction, read after the rules were listed. So
// if a listed rule is that mirror's copy and still exists, theirs contains the rule. theirs is nil if there is no such ledger, or after an
// error.
func (s *runningMirror) sourceACLs(ctx context.Context) (all []ledger.ACL, notUnderstood int, theirs *ledger.SyncedView, err error) {
	ctx, cancel := context.WithTimeout(ctx, sourceACLWait)
	defer cancel()
	all, notUnderstood, err = acls.List(ctx, s.clientForSlowRequests())
	if err != nil {
		return nil, 0, nil, listFailed(err)
	}
	if view := s.oppositeLedger(); view != nil {
		now, err := view.Sync(ctx, time.Now())
		if err != nil {
			return nil, 0, nil, fmt.Errorf("read in the source's ledger which of its ACLs are copies: %w", err)
		}
		theirs = &now
	}
	return all, notUnderstood, theirs, nil
}

func listFailed(err error) error {
	return fmt.Errorf("list the source's ACLs (needs Describe on the cluster there): %w", err)
}

// blockingError returns an error if the clusters' ACLs differ in a way that forbids moving the clients, and that no sync can correct.
// Otherwise it returns nil.
func (d *ACLDiff) blockingError() error {
	for _, p := range d.Problems {
		if p.Blocks {
			return problem.Errorf("%s: %s", p.Cause, p.ToDo())
		}
	}
	return nil
}
