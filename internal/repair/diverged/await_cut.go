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

// Only a mirror's cut tells which records of a log the other cluster lacks. After a switch, it takes a moment until the mirror
// back has cut each partition, and no answer about such a partition is complete before that.

// ErrNotCompared is the reason why a partition can't be judged before its cut.
var ErrNotCompared = errors.New("its log has not been compared with the other cluster's yet")

// Uncut reports whether a partition has records that clients wrote here, and is about to be cut to what the source has.
func Uncut(view *ledger.View, p *ledger.Partition) bool {
	r := p.Record
	switch {
	case r == nil:
		return false
	case r.Log.Open() == nil: // a copy that is being filled, or whose source has deleted the topic, may stay so for long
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

// cutWait is how long [AwaitCuts] waits for the next cut.
const cutWait = 20 * time.Second

// AwaitCuts waits until some partitions have entries in the ledger and are cut. It gives up when none has got there for a while,
// because no Lockstep may be running.
func AwaitCuts(ctx context.Context, view *ledger.View, keys []partkey.Key) {
	done := func(k partkey.Key) bool {
		p := view.Partition(k.Topic, k.Partition)
		return p != nil && (!Uncut(view, p) || p.Record.Error != "")
	}
	for keys = slices.DeleteFunc(slices.Clone(keys), done); len(keys) > 0; {
		limited, cancel := context.WithTimeout(ctx, cutWait)
		view.Until(limited, func() bool { return slices.ContainsFunc(keys, done) })
		cancel()
		before := len(keys)
		keys = slices.DeleteFunc(keys, done)
		if len(keys) == before {
			return
		}
	}
}
