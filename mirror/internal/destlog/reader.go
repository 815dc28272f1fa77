package destlog

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// Reader reads one partition's log back from the destination cluster, to find out what has been mirrored and to translate offsets. A Reader
// is immutable, so any goroutine may use it.
type Reader struct {
	Topic     string
	Partition int32
	Compacted bool
	// Pool and Offsets are used by the methods that have no connection parameter.
	Pool    *conns.Pool
	Offsets *conns.OffsetLookups
}

// These errors are temporary: they end when the destination's metadata changes.
var (
	ErrNoTopic  = errors.New("the destination does not have the topic (yet)")
	ErrNoLeader = errors.New("the destination partition has no leader")
)

var errFound = errors.New("found") // ends a read early

func ignoreFound(err error) error {
	if errors.Is(err, errFound) {
		return nil
	}
	return err
}

// CheckReachable returns an error if the destination's partition can't be used now.
func CheckReachable(rec *ledger.PartitionState, dst conns.Leader) error {
	switch {
	case !dst.Known:
		return ErrNoTopic
	case dst.Broker < 0:
		return ErrNoLeader
	case dst.Epoch < 0:
		return fault.New(fault.Destination,
			"the destination tells no leader epochs, so the mirror can't detect lost records: use Kafka 2.8 or later, or a compatible broker")
	case !dst.ID.IsZero() && !rec.TopicID.IsZero() && dst.ID != rec.TopicID:
		return fault.NewPermanent(fault.Recreated,
			"the destination topic was deleted and created again (id %s, mirrored into was %s): "+
				"Lockstep forgets the old one as soon as every broker confirms that", dst.ID, rec.TopicID)
	}
	return nil
}

// Ends holds the log start offset and the high watermark of a partition on the destination, as its leader reported them. They limit the
// range that a [Reader] reads.
type Ends struct {
	Start, End int64 // End is the high watermark
	// Bound limits the search for the last visible batch. Batches at or above Bound don't count, because they come from writes with an
	// unknown outcome, or were appended after the leader epoch had changed.
	Bound int64
}

// NativeEnds returns the broker's log start offset and high watermark. Unlike [Reader.ReadEnds], it doesn't wait for the high watermark to
// cover the mirror's acknowledged writes, and always sets Bound to the high watermark.
func (d *Reader) NativeEnds(ctx context.Context, c conns.Broker, dst conns.Leader) (ph Ends, err error) {
	ph.Start, err = conns.ListOffset(ctx, c, d.Topic, d.Partition, dst.Epoch, conns.Earliest)
	if err != nil {
		return ph, err
	}
	ph.End, err = conns.ListOffset(ctx, c, d.Topic, d.Partition, dst.Epoch, conns.Latest)
	ph.Bound = ph.End
	return ph, err
}

// ReadEnds requests the log's start and end from the destination's leader.
//
// The ledger stores the destination's leader epoch under which the mirror is writing. Batches that were appended under a later epoch are
// hidden, because the election may have lost earlier batches (F4a). So if the epoch has changed, ReadEnds lowers ph.Bound to the end of the
// stored epoch. Above ph.Bound, the caller must not trust the offsets that it remembers.
//
// ReadEnds borrows a connection to the destination, so the caller must not hold one ([conns.Pool.With]).
func (d *Reader) ReadEnds(ctx context.Context, dst conns.Leader, l *epoch.Log, m WriteHistory, cp *ledger.Checkpoint) (ph Ends, err error) {
	ends := d.Offsets
	ph.Start, err = ends.ListOffset(ctx, dst.Addr, d.Topic, d.Partition, dst.Epoch, conns.Earliest)
	if err != nil {
		return ph, err
	}
	// A new leader's high watermark may lag behind batches that were already acknowledged. So these batches count as lost only after a
	// short wait.
	confirmed := int64(0)
	switch {
	case m.Known:
		confirmed = m.Tail.P
	case cp != nil:
		confirmed = cp.P
	}
	for try := 0; ; try++ {
		ph.End, err = ends.ListOffset(ctx, dst.Addr, d.Topic, d.Partition, dst.Epoch, conns.Latest)
		if err != nil {
			return ph, err
		}
		if ph.End >= confirmed || try >= 4 {
			break
		}
		backoff.Sleep(ctx, backoff.Doubled(try, 100*time.Millisecond, time.Second))
	}
	ph.Bound = ph.End
	if m.Unsure >= 0 && !m.NoResponse {
		ph.Bound = min(ph.Bound, m.Unsure)
	}
	o := l.Open()
	if o == nil || o.PEpoch == dst.Epoch {
		return ph, nil
	}
	if dst.Epoch < o.PEpoch {
		return ph, fmt.Errorf("the destination's metadata has leader epoch %d, the ledger %d: "+
			"waiting for newer metadata (if it stays so the topic was re-created)", dst.Epoch, o.PEpoch)
	}
	err = d.Pool.Share(ctx, dst.Addr, func(c conns.Broker) error {
		_, end, err := conns.EndOfEpoch(ctx, c, d.Topic, d.Partition, dst.Epoch, o.PEpoch)
		if err == nil && end >= 0 {
			ph.Bound = min(ph.Bound, end)
		}
		return err
	})
	return ph, err
}

// AwaitReplicas waits briefly for the high watermark to reach the leader's log end offset, and fails if it doesn't. The mirror reads the
// log back to learn which of its writes have landed. It can't fetch a batch above the high watermark, and would write that batch a second
// time (H25).
//
// Mirroring is no slower for the wait, because the next write would have to wait for the same followers. The caller must not hold a
// connection.
func (d *Reader) AwaitReplicas(ctx context.Context, dst conns.Leader) error {
	end, unknown := d.Offsets.ListOffset(ctx, dst.Addr, d.Topic, d.Partition, dst.Epoch, logread.LogEnd)
	for try := 0; unknown == nil; try++ {
		// A Kafka service may refuse the request for the log end offset. Mirroring must still work, so the wait is skipped then.
		switch high, err := d.Offsets.ListOffset(ctx, dst.Addr, d.Topic, d.Partition, dst.Epoch, conns.Latest); {
		case err != nil || high >= end:
			return err
		case try >= 4:
			return fmt.Errorf("the destination's followers lack offsets %d to %d of the leader's log: "+
				"look for a broker that is down or slow", high, end-1)
		}
		backoff.Sleep(ctx, backoff.Doubled(try, 50*time.Millisecond, time.Second))
	}
	return nil
}

// SetVirtualCount sets b.VCount, the number of source offsets that the batch covers. The header lacks that number if the mirror has
// renumbered the records to close gaps between their offsets. The number is then computed from the records.
func SetVirtualCount(raw protocol.Batch, b *epoch.Batch) error {
	if !b.Stamped || b.VCount != 0 {
		return nil
	}
	n, err := protocol.VirtualCount(raw)
	if err != nil {
		return fault.New(fault.Destination, "the destination's batch at offset %d can't be read: %w", b.P, err)
	}
	b.VCount = n
	return nil
}

// ReadCommitted sends one READ_COMMITTED Fetch at the broker's offset from, and returns the batches and the aborted transactions.
func (d *Reader) ReadCommitted(
	ctx context.Context,
	c conns.Broker,
	dst conns.Leader,
	from int64,
) ([]byte, []kmsg.FetchResponseTopicPartitionAbortedTransaction, error) {
	a, err := conns.FetchOnce(ctx, c, dst.Target(d.Topic, d.Partition), from, 1<<20, 1)
	if err != nil {
		return nil, nil, err
	}
	return a.RecordBatches, a.AbortedTransactions, nil
}
