package enforcer

import (
	"context"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/internal/groups/groupreport"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

// requiredOffset returns the offset that a group must at least have after a failover, given that a transaction has committed o. This is
// normally o's offset, because a protected transaction has read only records that the destination has. If the failover has stored a lower
// end for the partition's copy, the result is that end. The parameter claim is the sequence number of the `switch --lost`.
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

// syncedAtFailover reports whether a `switch --lost` has made its final copy of the groups' offsets for a partition. The parameter claim is
// the sequence number of that switch.
func (k *Enforcer) syncedAtFailover(key partkey.Key, claim int64) bool {
	r := k.failedOverState(key, claim)
	return r != nil && groupreport.Read(k.o.Destination, key.Topic, key.Partition).OfLastFailover(r.Work())
}

// raiseOffsets gives groups on the destination the offsets that transactions have committed for them on the source. It skips the partitions
// whose group offsets the failover has copied itself. That leaves topics which were not being mirrored to the destination. Either their
// producers were on the destination all along, or they had only just moved to the source.
//
// Each wave calls raiseOffsets before its clients can commit offsets. The parameter claim is the sequence number of the `switch --lost`.
// After one successful call, further calls with the same number do nothing.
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
