package mirror

import (
	"context"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
	"github.com/lockstep-kafka/lockstep/internal/topics/lossnote"
	"github.com/lockstep-kafka/lockstep/mirror/internal/acls"
)

// A source that has lost its metadata has no ACLs, and such a loss calls for a failover. If the mirror deleted the copied ACLs too, every
// client would be refused after that failover. So the copies stay until an operator decides.

// keptACLs decides which copied rules must stay on the destination, although the source has lost them. gone are the rules that have
// vanished from the source, and all is the number of rules that the source had. Rules that a client has deleted through a front never count
// as lost, however many they are.
func (s *runningMirror) keptACLs(ctx context.Context, gone []ledger.ACL, all int) []ledger.ACL {
	view := s.m.opts.View
	lost := s.withoutRevokedACLs(gone)
	if lossnote.Of(view, s.o.Name, lossnote.ACLs) == nil && lossnote.IsMassLoss(len(lost), all) {
		// A client may have just deleted these ACLs with a DeleteAcls request through a front. The front stores such a deletion in the
		// ledger only after the source has responded. So wait for that ledger entry, and check again.
		backoff.Sleep(ctx, deletenote.ClientNoteLag)
		s.topics.AwaitClientNotes(ctx)
		lost = s.withoutRevokedACLs(lost)
	}
	if !lossnote.MustKeep(view, s.o.Name, lossnote.ACLs, len(lost), all) {
		return nil
	}
	return lost
}

// withoutRevokedACLs filters a list of ACLs that have vanished from the source. It drops those that a client has deleted on purpose through
// a front. Such deletions are stored in a ledger. The function checks this cluster's ledger, and also the source's ledger if this instance
// reads it.
func (s *runningMirror) withoutRevokedACLs(gone []ledger.ACL) []ledger.ACL {
	theirs, _ := topicSyncHooks{s}.Followed()
	return slices.DeleteFunc(gone, func(r ledger.ACL) bool {
		return deletenote.ACLDeleted(s.m.opts.View, r) || (theirs != nil && deletenote.ACLDeleted(theirs, r))
	})
}

// storeKeptACLs stores in the ledger whether the destination keeps ACLs that have vanished from the source. The copies are kept if many
// ACLs vanish at once, because that looks like an accident.
func (s *runningMirror) storeKeptACLs(ctx context.Context, kept []ledger.ACL) error {
	var example string
	if len(kept) > 0 {
		example = problem.Name(new(slices.MinFunc(kept, acls.Compare)).String(), 200)
	}
	return s.storeKept(ctx, lossnote.ACLs, len(kept), example)
}

// storeKept stores in the ledger whether the destination keeps ACLs, group configs or quotas that the source has lost.
func (s *runningMirror) storeKept(ctx context.Context, kind lossnote.Kind, kept int, example string) error {
	switch known := lossnote.Of(s.m.opts.View, s.o.Name, kind); {
	case kept > 0 && known == nil:
		s.log.Error("the source has lost many ACLs, group configs or quotas at once, so they are kept here",
			"kind", kind, "kept", kept, "example", example)
		return lossnote.Loss{Mirror: s.o.Name, Kind: kind, At: time.Now().UTC(), Count: kept, Example: example}.Put(ctx, s.m.opts.Writer)
	case kept == 0 && known != nil:
		return lossnote.Clear(ctx, s.m.opts.Writer, s.o.Name, kind)
	}
	return nil
}
