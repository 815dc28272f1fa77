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

// Renaming makes ACLs and quotas follow users whom the clusters know by different names. With the zero value, all keep theirs.
type Renaming struct {
	Users *users.Files
	To    epoch.Side // the mirror's destination
	// Unlisted says that some listener lets clients without an entry into both clusters.
	Unlisted bool
	// Certificates are those that the listeners show to the brokers. With nil, each user's own reaches them.
	Certificates *users.Certificates
}

// now takes the table for one sync, which a reload must not change halfway.
func (r Renaming) now() principals.Names {
	return principals.Names{Table: r.Users.Table(), To: r.To, Unlisted: r.Unlisted, Certificates: r.Certificates}
}

// copied returns those of the source's rules that a mirror is to copy.
func (o *ACLOptions) copied(all []ledger.ACL, n principals.Names, topics *TopicFilter) []ledger.ACL {
	rules := o.rules()
	filter := topics.rules()
	own := principals.User + o.Quotas.SourceUser
	leftOut := func(principal string) bool {
		// Lockstep's own user can have no entry, so nobody is asked for one.
		isOwn := n.Differ() && principal == own && own != principals.Anonymous
		return isOwn || n.Excluded(o.Users, principal)
	}
	selected := func(r ledger.ACL) bool { return !leftOut(r.Principal) && acls.Selects(rules, r, filter) }
	// A DENY that is not selected follows a selected ALLOW that it restricts, or the user would gain a right at the destination. But a DENY
	// for everybody or for Lockstep could lock it out of its ledger, and the destination's other users out of their own topics. So only the
	// operator adds such a rule, and a switch is refused until then. own is Lockstep's user on the source, and Quotas.User its user on the
	// destination.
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
	names := c.Renaming.now()
	_, unnamed := acls.Rename(names, o.copied(all, names, topics))
	return acls.Problems(names, unnamed), nil
}

// opposite returns the ledger of the mirror in the other direction if that renames rules at the same time as this one, or else nil.
// With AtOnce only one of them works (see aclsRest).
func (s *source) opposite() *ledger.View {
	if s.o.ACLs.Renaming.Users == nil || s.o.ACLs.AtOnce {
		return nil
	}
	return s.o.SourceLedger
}

// oppositeACLs returns that mirror's memory. A rule that the source has just listed counts as an original if the memory lacks it,
// which only now can show. Without now, the result is what has been read so far.
func (s *source) oppositeACLs(now *ledger.SyncedView) ([]ledger.ACL, error) {
	if now != nil {
		return now.ACLs(s.o.Name)
	}
	if theirs := s.opposite(); theirs != nil {
		return theirs.ACLs(s.o.Name)
	}
	return nil, nil
}

// sourceACLs lists the source's rules. theirs is the opposite ledger, and knows of each copy among them that still exists. It is nil
// if there is no such ledger, and after an error.
func (s *source) sourceACLs(ctx context.Context) (all []ledger.ACL, notUnderstood int, theirs *ledger.SyncedView, err error) {
	ctx, cancel := context.WithTimeout(ctx, sourceACLWait)
	defer cancel()
	all, notUnderstood, err = acls.List(ctx, s.forChores())
	if err != nil {
		return nil, 0, nil, listFailed(err)
	}
	if view := s.opposite(); view != nil {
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

// forbids returns why the clients must not move although a sync has done all that it can, or nil.
func (d *ACLDiff) forbids() error {
	for _, p := range d.Problems {
		if p.Blocks {
			return problem.Errorf("%s: %s", p.Cause, p.ToDo())
		}
	}
	return nil
}
