package archive

import (
	"context"
	"fmt"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// HiddenPartition is one partition of a deleted topic's hidden copy.
type HiddenPartition struct {
	physical partitionLog
	// Log says which of the broker's batches clients could read before the topic was hidden.
	Log     *epoch.Log
	unbegun bool // the ledger doesn't describe the log
}

// HiddenPartitionOf returns a partition of a hidden copy, as the ledger describes it now. cl must connect to the brokers, not to a proxy.
func HiddenPartitionOf(cl *kgo.Client, v *ledger.View, topic string, partition int32) (HiddenPartition, error) {
	h := HiddenPartition{physical: partitionLog{cl: cl, topic: topic, partition: partition}}
	switch p := v.Partition(topic, partition); {
	case p != nil && p.Err != nil:
		return h, fmt.Errorf("%s: %w", h.physical, p.Err)
	case p == nil || p.Record == nil || p.Log.Open() == nil:
		// The topic was deleted before its copying had begun. Right after a switch, the log has what clients wrote. Otherwise it is empty.
		h.Log = epoch.Adopt(nil, 0)
		h.unbegun = true
	default:
		h.Log = p.Log
	}
	return h, nil
}

// EachBatch calls f for the committed records that clients could read, from the given offset on. The batches have the offsets and leader
// epochs that clients saw, and are valid only during the call.
func (h HiddenPartition) EachBatch(ctx context.Context, from int64, f func(protocol.Batch) error) error {
	if h.unbegun {
		if _, _, err := ask.Leader(ctx, h.physical.cl, h.physical.topic, h.physical.partition); ask.Absent(err) {
			return nil // The partition was new, and had not been added to the copy yet.
		}
	}
	start, end, err := h.physical.bounds(ctx)
	if err != nil {
		return err
	}
	// Retention and the log cleaner go on working in a hidden copy, so batches may be missing anywhere.
	walker := h.Log.Walk(0, false).Lenient(end)
	once := newOnce(max(from, h.Log.Start), f)
	return h.physical.eachBatch(ctx, start, end, func(b protocol.Batch) error {
		header := logread.Header(b)
		if h.isBeyondItsSpan(header.P) {
			return nil
		}
		at, verdict := walker.Next(header)
		switch {
		case verdict == epoch.Invalid:
			return fmt.Errorf("%s: this release can't read the batch at the brokers' offset %d", h.physical, header.P)
		case verdict != epoch.Live:
			return nil
		}
		shown, _, err := logread.Restore(once.recoder, b, at.V, at.Epoch)
		if err != nil {
			return fmt.Errorf("%s: the batch at the brokers' offset %d: %w", h.physical, header.P, err)
		}
		return once.pass(shown)
	})
}

// isBeyondItsSpan reports whether the broker's offset p lies between two spans, where the proxy skips all batches (M7).
func (h HiddenPartition) isBeyondItsSpan(p int64) bool {
	i := h.Log.SpanAtP(p)
	return i >= 0 && h.Log.Spans[i].PEnd >= 0 && p >= h.Log.Spans[i].PEnd
}

// once passes batches on without the records that lie below an offset, or that it has passed on before.
type once struct {
	next    int64
	to      func(protocol.Batch) error
	recoder *protocol.Recoder
}

func newOnce(from int64, to func(protocol.Batch) error) *once {
	return &once{next: from, to: to, recoder: protocol.NewRecoder(protocol.DefaultMaxOut)}
}

func (o *once) pass(b protocol.Batch) (err error) {
	end := b.NextOffset()
	if end <= o.next {
		return nil
	}
	if b.BaseOffset() < o.next {
		b, err = o.recoder.Slice(b, o.next, end)
	}
	o.next = end
	if err != nil || b == nil {
		return err
	}
	return o.to(b)
}
