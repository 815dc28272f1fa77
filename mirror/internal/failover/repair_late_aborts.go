package failover

import (
	"context"
	"errors"

	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/repair/latenote"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/destlog"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// abortTails remembers, by partition, the tails that hold only abort markers. A tail is what the source has beyond the copy after a
// failover: the offsets from From, the first that is not here, up to End, the source's high watermark.
//
// The source aborts the transactions that clients left open when they moved. That loses nothing and must raise no
// alarm. A commit marker does count, because the records of its transaction are not here.
type abortTails map[string]latenote.Seen

// discount takes the tails that hold only abort markers out of moved, whose tails are about to be stored as late records.
// A tail that can't be read stays in it.
func (known abortTails) discount(ctx context.Context, s *Mirror, ends *Ends, moved map[*ledger.PartitionState]latenote.Seen) {
	if ends.Err != nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, answerWait)
	defer cancel()
	for r, seen := range moved {
		was := latenote.SeenOf(s.co.View, r) // the tail that the ledger has
		switch {
		case seen.From != was.From:
			continue // The offset at which the logs part has changed, and that must be stored.
		case was.End > was.From:
			continue // Late records have been counted already.
		case seen.End <= seen.From:
			continue // The source has nothing beyond the copy.
		case seen.End-seen.From > destlog.MaxMarkers:
			continue // The tail is too long to be read for this.
		}
		tail := latenote.Seen{Stop: seen.Stop, From: seen.From, End: seen.End}
		if known[r.Key()] == tail || s.onlyAborts(ctx, ends.Leaders[partkey.Of(r.Topic, r.Partition)], r, tail) {
			known[r.Key()] = tail
			delete(moved, r)
		}
	}
}

func (s *Mirror) onlyAborts(ctx context.Context, l conns.Leader, r *ledger.PartitionState, tail latenote.Seen) bool {
	next := tail.From
	err := s.Source.Pool().With(ctx, l.Addr, func(c *kconn.Conn) error {
		return conns.ReadBatches(ctx, c, l.Of(r.Topic, r.Partition), next, tail.End, func(b protocol.Batch) error {
			// A gap before a marker may have held a late record, so the tail counts then.
			follows := b.BaseOffset() == next
			if !follows || !isAbortMarker(b) {
				return errors.New("no abort marker")
			}
			next++
			return nil
		})
	})
	return err == nil && next == tail.End
}

// isAbortMarker reports whether a batch is a single marker that commits nothing.
func isAbortMarker(b protocol.Batch) bool {
	return b.IsControl() && b.NumRecords() == 1 && !b.IsCommitMarker()
}
