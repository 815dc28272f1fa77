package mirror

import (
	"context"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/ledger/lossnote"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/mirror/internal/acls"
)

// A source that has lost its metadata has no ACLs. Without their copies, every client would be refused after the
// failover that this calls for. So they stay until an operator decides.

// keptACLs returns the selected rules that the source had, lacks now, and that stay nevertheless.
func (s *source) keptACLs(want, memory []ledger.ACL, selects func(ledger.ACL) bool) []ledger.ACL {
	gone, all := acls.Gone(want, memory, selects)
	if !lossnote.Holds(s.m.opts.View, s.o.Name, lossnote.ACLs, len(gone), all) {
		return nil
	}
	return gone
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
		s.log.Error("the source has lost many ACLs, group configs or quotas at once, so they are kept here", "kind", kind, "kept", kept, "example", example)
		return lossnote.Loss{Mirror: s.o.Name, Kind: kind, At: time.Now().UTC(), Count: kept, Example: example}.Put(ctx, s.m.opts.Writer)
	case kept == 0 && known != nil:
		return lossnote.Clear(ctx, s.m.opts.Writer, s.o.Name, kind)
	}
	return nil
}
