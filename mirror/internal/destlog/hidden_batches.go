package destlog

import (
	"context"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// Some batches in a log are hidden from clients, for example after a truncation or a duplicate write. On a compacted topic, Kafka's log
// cleaner keeps the latest record of a key even if that record is hidden, and clients then lose the key (H1). The methods in this file find
// the hidden batches that could displace a visible record.

// FindAbandonedWrites adds to r the hidden batches whose records have not been written again as visible records (H1). Such batches come
// from writes with an unknown outcome. They lie between the last visible batch of a finished mirrored range of the log and the start of the
// next range, so only these gaps are read. Everything below the broker's offset from is skipped.
func (d *Reader) FindAbandonedWrites(
	ctx context.Context,
	c conns.Broker,
	l *epoch.Log,
	dst conns.Leader,
	ph Ends,
	from int64,
	r *epoch.Recovered,
) error {
	for i := range len(l.Spans) - 1 {
		s, next := &l.Spans[i], &l.Spans[i+1]
		if s.Kind != epoch.Mirrored || s.PEnd < 0 {
			continue
		}
		err := conns.ReadBatches(ctx, c, dst.Target(d.Topic, d.Partition),
			max(s.PEnd, ph.Start, from), min(next.PStart, ph.End), func(raw protocol.Batch) error {
				b := logread.Header(raw)
				if err := SetVirtualCount(raw, &b); err != nil {
					return err
				}
				if b.P >= s.PEnd {
					r.Dead.Left(b, l.Chain, next.VStart, r.Position)
				}
				return nil
			})
		if err != nil {
			return err
		}
	}
	return nil
}

// CheckReplacement checks a replacement: a second copy of a compacted partition's records, which is appended to replace the records that
// clients currently see. own is the first range of the log that was written for the replacement.
//
// clean is false if the log has a hidden batch, and the replacement will not write that batch's records again after it (H1). shared is true
// if such batches affect only the records from own on. The records before own, which the replacement shares with the current log, can then
// be kept.
func (d *Reader) CheckReplacement(
	ctx context.Context,
	c conns.Broker,
	b epoch.Book,
	own epoch.Span,
	dst conns.Leader,
	ph Ends,
) (clean, shared bool, err error) {
	w := b.Work().Walk(own.VStart, true)
	clean, shared = true, true
	err = conns.ReadBatches(ctx, c, dst.Target(d.Topic, d.Partition), max(own.PStart, ph.Start), ph.End, func(raw protocol.Batch) error {
		x := logread.Header(raw)
		if err := SetVirtualCount(raw, &x); err != nil {
			return err
		}
		// The replacement doesn't repeat a batch that lies above the end that clients currently see. Such a batch is a delayed write of
		// records that the mirror was copying when the failover began.
		same := x.Stamped && b.Log.Chain.At(x.V) == x.Epoch && x.V+max(x.Count, x.VCount, 1) <= b.Shadow.Target
		switch _, v := w.Next(x); {
		case v == epoch.Live || v == epoch.Hidden || x.Control:
			// Neither a visible batch, nor Lockstep's own padding, nor a transaction marker can displace a visible record.
		case x.P < own.PStart:
			// The batch lies before the replacement in the broker's log, so the log cleaner keeps the replacement's records.
		case same && x.V >= w.V():
			// The batch repeats visible records that the replacement has not reached yet. So the replacement will write these records again
			// after the batch.
		default:
			clean = false
			shared = shared && same && x.V >= own.VStart
		}
		return nil
	})
	return clean, shared, err
}
