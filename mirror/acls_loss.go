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

// A source that has lost its metadata has no ACLs. Without their copies, every client would be refused after the
// failover that this calls for. So they stay until an operator decides.

// keptACLs returns those of the source's vanished rules that stay. all is how many it had. A rule that a client has deleted through a
// front is no loss, however many go at once.
func (s *source) keptACLs(ctx context.Context, gone []ledger.ACL, all int) []ledger.ACL {
	view := s.m.opts.View
	lost := s.unwitnessedACLs(gone)
	if lossnote.Of(view, s.o.Name, lossnote.ACLs) == nil && lossnote.Several(len(lost), all) {
		// The source deletes the rules before its answer passes the front, so the front's notes may still be on their way.
		backoff.Sleep(ctx, deletenote.WitnessLag)
		s.topics.AwaitWitnesses(ctx)
		lost = s.unwitnessedACLs(lost)
	}
	if !lossnote.Holds(view, s.o.Name, lossnote.ACLs, len(lost), all) {
		return nil
	}
	return lost
}

// unwitnessedACLs leaves out the rules that a client has deleted through a front, of this Lockstep or of the source's. Fronts note each
// such deletion in their ledger. theirs is the source's ledger, or nil if this instance doesn't read one.
func (s *source) unwitnessedACLs(gone []ledger.ACL) []ledger.ACL {
	theirs, _ := topicsHost{s}.Followed()
	return slices.DeleteFunc(gone, func(r ledger.ACL) bool {
		return deletenote.Revoked(s.m.opts.View, r) || (theirs != nil && deletenote.Revoked(theirs, r))
	})
}

// noteKeptACLs makes the ledger say whether rules are kept.
func (s *source) noteKeptACLs(ctx context.Context, kept []ledger.ACL) error {
	var example string
	if len(kept) > 0 {
		example = problem.Name(new(slices.MinFunc(kept, acls.Compare)).String(), 200)
	}
	return s.noteKept(ctx, lossnote.ACLs, len(kept), example)
}

// noteKept makes the ledger say whether copies of a kind are kept that the source has lost.
func (s *source) noteKept(ctx context.Context, kind lossnote.Kind, kept int, example string) error {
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
