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

// abortOnlyRanges caches, by partition, the offset ranges that exist only on the former source after a failover and hold only abort
// markers. These ranges are not reported as diverged records.
//
// Such markers arise when the source aborts the transactions that clients left open when they moved. No data is lost then, so no alarm must
// be raised. A commit marker is reported, because its transaction's records were not mirrored.
type abortOnlyRanges map[string]latenote.Seen

// exclude keeps abort markers from being reported as diverged records. The map moved holds, by partition, the offset range that only the
// former source has. exclude deletes each range that holds only abort markers. A range that can't be read is kept.
func (known abortOnlyRanges) exclude(ctx context.Context, s *Mirror, ends *SourceEnds, moved map[*ledger.PartitionState]latenote.Seen) {
	if ends.Err != nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, responseTimeout)
	defer cancel()
	for r, seen := range moved {
		was := latenote.SeenOf(s.co.View, r) // the range that is stored in the ledger
		switch {
		case seen.From != was.From:
			continue // The offset at which the two logs diverge has changed, and the new offset must be stored.
		case was.End > was.From:
			continue // Diverged records have been counted already.
		case seen.End <= seen.From:
			continue // The source has nothing beyond the copy.
		case seen.End-seen.From > destlog.MaxMarkers:
			continue // The range is too long to be checked for abort markers.
		}
		tail := latenote.Seen{FailoverAt: seen.FailoverAt, From: seen.From, End: seen.End}
		if known[r.Key()] == tail || s.onlyAborts(ctx, ends.Leaders[partkey.Of(r.Topic, r.Partition)], r, tail) {
			known[r.Key()] = tail
			delete(moved, r)
		}
	}
}

func (s *Mirror) onlyAborts(ctx context.Context, l conns.Leader, r *ledger.PartitionState, tail latenote.Seen) bool {
	next := tail.From
	err := s.Source.Pool().With(ctx, l.Addr, func(c *kconn.Conn) error {
		return conns.ReadBatches(ctx, c, l.Target(r.Topic, r.Partition), next, tail.End, func(b protocol.Batch) error {
			// Every offset must hold an abort marker. A skipped offset may have held a record, and so counts as diverged.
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
