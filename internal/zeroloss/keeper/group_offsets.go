package keeper

import (
	"context"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/internal/groups/groupreport"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

// owed returns the least offset that a group must have after a failover. A protected transaction has read only what the destination
// has, so its offset also holds where no stop has noted an end.
func (k *Keeper) owed(o zeroloss.Offset, claim int64) int64 {
	if has := k.kept(o.Key()); has != nil && k.stopped(o.Key(), claim) != nil {
		return min(o.Offset, has.End)
	}
	return o.Offset
}

// stopped returns a partition's record if the failover with a claim has stopped it, and otherwise nil.
func (k *Keeper) stopped(key partkey.Key, claim int64) *ledger.PartitionState {
	if p := k.o.Destination.Partition(key.Topic, key.Partition); p != nil && p.Mark() > claim {
		return p.Record
	}
	return nil
}

// syncedAtStop reports whether the failover with a claim has run the groups' last sync for a partition.
func (k *Keeper) syncedAtStop(key partkey.Key, claim int64) bool {
	r := k.stopped(key, claim)
	return r != nil && groupreport.Read(k.o.Destination, key.Topic, key.Partition).OfLastFailover(r.Work())
}

// raiseOffsets gives groups the offsets of their last transactions wherever no last sync has. That is so for a topic that was written
// on the destination all along, and for one that had left it just before, so that nothing was mirrored back yet. Each wave calls it
// before its clients can commit, and once it has succeeded for a claim, it leaves their offsets alone.
func (k *Keeper) raiseOffsets(ctx context.Context, claim int64, journalled []zeroloss.Offset) {
	if k.raising.Take(ctx) != nil {
		return
	}
	defer k.raising.End()
	if k.raised == claim {
		return
	}
	var offsets []zeroloss.Offset
	k.journal.Read(func(s *zeroloss.State) {
		for _, o := range journalled {
			if s.Trusted && s.Covers(o.Topic) && !k.syncedAtStop(o.Key(), claim) {
				o.Offset = k.owed(o, claim)
				offsets = append(offsets, o)
			}
		}
	})
	adm := kadm.NewClient(k.o.DestinationClient)
	due := map[string]kadm.Offsets{}
	done := true
	here := fetchOffsets(ctx, adm, offsets)
	for _, o := range offsets {
		at, known := here(o)
		done = done && known
		if known && at < o.Offset {
			own := due[o.Group]
			own.Add(kadm.Offset{Topic: o.Topic, Partition: o.Partition, At: o.Offset, LeaderEpoch: -1, Metadata: o.Metadata})
			due[o.Group] = own
		}
	}
	for group, own := range due {
		done = adm.CommitAllOffsets(ctx, group, own) == nil && done // the report names a group that lacks them
	}
	if done {
		k.raised = claim
	}
}
