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
	// Unlisted is true if some listener lets a client without an entry in Users reach both clusters. Any user may then move to the
	// destination, not only the listed ones.
	Unlisted bool
	// Certificates are the client certificates that the listeners present to the brokers. If it is nil, the brokers get each user's own
	// certificate.
	Certificates *users.Certificates
}

// names returns a snapshot of the mapping from the source's user names to the destination's. One sync of ACLs or quotas uses one snapshot,
// so that a reload of the users files can't change the mapping halfway through.
func (r Renaming) names() principals.Translator {
	return principals.Translator{Table: r.Users.Table(), To: r.To, AllowsUnlisted: r.Unlisted, Certificates: r.Certificates}
}

// selectRules returns the source's rules that the mirror is to copy.
func (o *ACLOptions) selectRules(all []ledger.ACL, n principals.Translator, topics *TopicFilter) []ledger.ACL {
	rules := o.rules()
	filter := topics.rules()
	own := principals.User + o.Quotas.SourceUser
	leftOut := func(principal string) bool {
		// The files that map user names between the clusters must not list Lockstep's own user. So its ACLs are left out. Otherwise they
		// would be reported as ACLs of an unmapped user, which the operator could not fix.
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

// UnnamedACLs reports the source's ACLs that can't be copied, because their principal is not mapped to any user of the destination. It
// checks only the ACLs that o and topics select.
func (c Comparison) UnnamedACLs(ctx context.Context, o ACLOptions, topics *TopicFilter) ([]problem.Problem, error) {
	all, _, err := acls.List(ctx, c.Source)
	if err != nil && !errors.Is(err, kerr.SecurityDisabled) {
		return nil, listFailed(err)
	}
	names := c.Renaming.names()
	_, unnamed := acls.Rename(names, o.selectRules(all, names, topics))
	return acls.UnmappedProblems(names, unnamed), nil
}

// oppositeLedger returns the source's ledger if it is needed to recognise ACLs that were copied in the opposite direction, to the source.
// Otherwise it returns nil. The ledger is needed only if user names are translated, and ACLs can be copied in both directions at the same
// time. With the option AtOnce, only one direction is active at a time (see aclSyncPaused).
func (s *runningMirror) oppositeLedger() *ledger.View {
	if s.o.ACLs.Renaming.Users == nil || s.o.ACLs.AtOnce {
		return nil
	}
	return s.o.SourceLedger
}

// oppositeACLs returns the ACLs that the mirror in the opposite direction has copied to the source, according to the source's ledger. Any
// other ACL of the source is assumed not to be a copy.
//
// For a reliable result, pass the source's ledger after reading it to its end. If the argument is nil, the result may be outdated.
func (s *runningMirror) oppositeACLs(synced *ledger.SyncedView) ([]ledger.ACL, error) {
	if synced != nil {
		return synced.ACLs(s.o.Name)
	}
	if theirs := s.oppositeLedger(); theirs != nil {
		return theirs.ACLs(s.o.Name)
	}
	return nil, nil
}

// sourceACLs lists the source's ACLs. It also returns the source's ledger, in which the mirror in the opposite direction lists the ACLs
// that it has copied to the source. That mirror lists an ACL before creating it. So the ledger is read last, and then covers every returned
// copy that still exists. The returned ledger is nil if it is not needed, or after an error.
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
