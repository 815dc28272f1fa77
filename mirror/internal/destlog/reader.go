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

// Reader looks things up in one partition's log. It never changes, so any goroutine may use it.
type Reader struct {
	Topic     string
	Partition int32
	Compacted bool
	// Pool and Offsets serve the methods that take no connection.
	Pool    *conns.Pool
	Offsets *conns.Ends
}

// These errors pass when the destination's metadata changes.
var (
	ErrNoTopic  = errors.New("the destination does not have the topic (yet)")
	ErrNoLeader = errors.New("the destination partition has no leader")
)

var errFound = errors.New("found") // ends a read early

func notFound(err error) error {
	if errors.Is(err, errFound) {
		return nil
	}
	return err
}

// Reachable returns an error if the destination's partition can't be used now.
func Reachable(rec *ledger.PartitionState, dst conns.Leader) error {
	switch {
	case !dst.Known:
		return ErrNoTopic
	case dst.Broker < 0:
		return ErrNoLeader
	case dst.Epoch < 0:
		return fault.New(fault.Destination,
			"the destination tells no leader epochs, so the mirror can't detect lost records: use Kafka 2.8 or later, or a compatible broker")
	case !dst.ID.IsZero() && !rec.TopicID.IsZero() && dst.ID != rec.TopicID:
		return fault.ForGood(fault.Recreated,
			"the destination topic was deleted and created again (id %s, mirrored into was %s): "+
				"Lockstep forgets the old one as soon as every broker confirms that", dst.ID, rec.TopicID)
	}
	return nil
}

// Ends holds the ends of a destination partition's log, as its leader reported them.
type Ends struct {
	Start, End int64 // End is the high watermark
	Bound      int64 // batches from here on are uncertain, or can't belong to the open generation
}

// NativeEnds returns the physical start and end of the log, without regard to writes of the mirror.
func (d *Reader) NativeEnds(ctx context.Context, c conns.Broker, dst conns.Leader) (ph Ends, err error) {
	ph.Start, err = conns.ListOffset(ctx, c, d.Topic, d.Partition, dst.Epoch, conns.Earliest)
	if err != nil {
		return ph, err
	}
	ph.End, err = conns.ListOffset(ctx, c, d.Topic, d.Partition, dst.Epoch, conns.Latest)
	ph.Bound = ph.End
	return ph, err
}

// ReadEnds asks the destination's leader for the ends of its log, and for the end of the open span's leader epoch.
// Batches appended under a later epoch are dead, so the owner must not trust its memory of offsets above that (F4a).
//
// It borrows a connection to the destination, so the caller must not hold one ([conns.Pool.With]).
func (d *Reader) ReadEnds(ctx context.Context, dst conns.Leader, l *epoch.Log, m Written, cp *ledger.Checkpoint) (ph Ends, err error) {
	ends := d.Offsets
	ph.Start, err = ends.Look(ctx, dst.Addr, d.Topic, d.Partition, dst.Epoch, conns.Earliest)
	if err != nil {
		return ph, err
	}
	// A new leader's high watermark may lag behind acknowledged batches. They count as lost only after a short wait.
	confirmed := int64(0)
	switch {
	case m.Known:
		confirmed = m.Tail.P
	case cp != nil:
		confirmed = cp.P
	}
	for try := 0; ; try++ {
		ph.End, err = ends.Look(ctx, dst.Addr, d.Topic, d.Partition, dst.Epoch, conns.Latest)
		if err != nil {
			return ph, err
		}
		if ph.End >= confirmed || try >= 4 {
			break
		}
		backoff.Sleep(ctx, backoff.Doubled(try, 100*time.Millisecond, time.Second))
	}
	ph.Bound = ph.End
	if m.Unsure >= 0 && !m.Unanswered {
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

// AwaitReplicas waits a moment for the high watermark to reach the leader's log end, and fails if it doesn't. No reading
// sees a batch in between, so it would be written again (H25). The wait delays nothing, because a new write would lie
// behind that batch. The caller must not hold a connection.
func (d *Reader) AwaitReplicas(ctx context.Context, dst conns.Leader) error {
	end, unknown := d.Offsets.Look(ctx, dst.Addr, d.Topic, d.Partition, dst.Epoch, logread.LogEnd)
	for try := 0; unknown == nil; try++ { // a service may refuse that question, and must still be mirrored to
		switch high, err := d.Offsets.Look(ctx, dst.Addr, d.Topic, d.Partition, dst.Epoch, conns.Latest); {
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

// CountV fills in the virtual length of a renumbered batch.
func CountV(raw protocol.Batch, b *epoch.Batch) error {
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

// ReadStable is one READ_COMMITTED read from a physical offset on.
func (d *Reader) ReadStable(
	ctx context.Context,
	c conns.Broker,
	dst conns.Leader,
	from int64,
) ([]byte, []kmsg.FetchResponseTopicPartitionAbortedTransaction, error) {
	a, err := conns.FetchOnce(ctx, c, dst.Of(d.Topic, d.Partition), from, 1<<20, 1)
	if err != nil {
		return nil, nil, err
	}
	return a.RecordBatches, a.AbortedTransactions, nil
}
