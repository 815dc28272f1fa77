package enforcer

import (
	"context"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/internal/groups/groupreport"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

// requiredOffset returns the lowest offset that a group may have after a failover, given that a transaction has committed o. If the
// failover that claim identifies has stored where the partition's copy ends, that end limits the result. Otherwise the result is o's
// offset, because a protected transaction has read only records that the destination has.
func (k *Enforcer) requiredOffset(o zeroloss.GroupOffset, claim int64) int64 {
	if has := k.keptPartition(o.Key()); has != nil && k.failedOverState(o.Key(), claim) != nil {
		return min(o.Offset, has.End)
	}
	return o.Offset
}

// failedOverState returns a partition's state in the destination's ledger, if the failover that claim identifies has failed the partition
// over. Otherwise it returns nil.
func (k *Enforcer) failedOverState(key partkey.Key, claim int64) *ledger.PartitionState {
	if p := k.o.Destination.Partition(key.Topic, key.Partition); p != nil && p.Mark() > claim {
		return p.Record
	}
	return nil
}

// syncedAtFailover reports whether the failover that claim identifies has made its final copy of the groups' offsets for a partition.
func (k *Enforcer) syncedAtFailover(key partkey.Key, claim int64) bool {
	r := k.failedOverState(key, claim)
	return r != nil && groupreport.Read(k.o.Destination, key.Topic, key.Partition).OfLastFailover(r.Work())
}

// raiseOffsets commits the offsets of the groups' last transactions on the destination, wherever the failover itself has not copied the
// groups' offsets. That happens for a topic that clients wrote on the destination all along. It also happens for a topic that had moved to
// the source so recently that nothing was mirrored back yet.
//
// Each wave calls raiseOffsets before its clients can commit offsets. Once a call has succeeded for the failover that claim identifies,
// later calls change nothing.
func (k *Enforcer) raiseOffsets(ctx context.Context, claim int64, journalled []zeroloss.GroupOffset) {
	if k.raising.Acquire(ctx) != nil {
		return
	}
	defer k.raising.Release()
	if k.raisedClaim == claim {
		return
	}
	var offsets []zeroloss.GroupOffset
	k.journal.Read(func(s *zeroloss.State) {
		for _, o := range journalled {
			if s.ProtectedAtSeal && s.Covers(o.Topic) && !k.syncedAtFailover(o.Key(), claim) {
				o.Offset = k.requiredOffset(o, claim)
				offsets = append(offsets, o)
			}
		}
	})
	adm := kadm.NewClient(k.o.DestinationClient)
	due := map[string]kadm.Offsets{}
	done := true
	onDestination := fetchOffsets(ctx, adm, offsets)
	for _, o := range offsets {
		at, known := onDestination(o)
		done = done && known
		if known && at < o.Offset {
			own := due[o.Group]
			own.Add(kadm.Offset{Topic: o.Topic, Partition: o.Partition, At: o.Offset, LeaderEpoch: -1, Metadata: o.Metadata})
			due[o.Group] = own
		}
	}
	for group, own := range due {
		// The error is dropped, because the failover's report names any group that lacks its offsets.
		done = adm.CommitAllOffsets(ctx, group, own) == nil && done
	}
	if done {
		k.raisedClaim = claim
	}
}
