package diverged

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// A partition's diverged records are known only after a mirror has compared the two clusters' logs, and has truncated the copy. After a
// switch, the mirror in the opposite direction needs a moment to do that for each partition. Until then, any report about the partition is
// incomplete.

// ErrNotCompared means that a partition's diverged records are not known yet, because no mirror has truncated the partition.
var ErrNotCompared = errors.New("its log has not been compared with the other cluster's yet")

// AwaitsTruncation reports whether a partition has records that clients wrote on this cluster, and is about to be truncated to the records
// that the source has.
func AwaitsTruncation(view *ledger.View, p *ledger.Partition) bool {
	r := p.Record
	switch {
	case r == nil:
		return false
	case r.Log.Open() == nil:
		// Nothing has been mirrored yet. Report false if the copy is being filled, or has an error such as a deleted source topic. Either
		// can last long, so callers should not wait for a truncation.
		return r.State == epoch.StateLogAlignment && r.Error == "" && view.Fill(p.Topic, p.Partition) == nil
	case r.Log.Open().Kind != epoch.Native:
		return false
	case r.State == epoch.StateFailed:
		return r.Previous == epoch.StateLogAlignment
	case r.State == epoch.StateStopped:
		return view.Role(p).Follows()
	}
	return r.State == epoch.StateLogAlignment
}

// truncationWait is how long [AwaitTruncations] waits for the next partition to be truncated.
const truncationWait = 20 * time.Second

// AwaitTruncations waits until each of the partitions has a ledger entry, and a mirror has truncated the partition's diverged records. Only
// a running instance does that, and there may be none. So AwaitTruncations gives up after truncationWait without progress.
func AwaitTruncations(ctx context.Context, view *ledger.View, keys []partkey.Key) {
	done := func(k partkey.Key) bool {
		p := view.Partition(k.Topic, k.Partition)
		return p != nil && (!AwaitsTruncation(view, p) || p.Record.Error != "")
	}
	for keys = slices.DeleteFunc(slices.Clone(keys), done); len(keys) > 0; {
		limited, cancel := context.WithTimeout(ctx, truncationWait)
		view.Until(limited, func() bool { return slices.ContainsFunc(keys, done) })
		cancel()
		before := len(keys)
		keys = slices.DeleteFunc(keys, done)
		if len(keys) == before {
			return
		}
	}
}
