package destlog

import (
	"context"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// Clients see only the live batches of a log. The others are dead, as after a cut or a write that landed twice. On a compacted topic,
// Kafka's cleaner keeps the later record of a key, even a dead one, and clients then lose the key (H1). These methods find the dead batches
// that could displace a live record.

// GivenUp adds to r the dead batches that still lack a live copy (H1). It reads between the live end of each closed
// generation and the start of the next, where writes of unknown outcome land. It skips everything below physical offset
// from.
func (d *Reader) GivenUp(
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
		err := conns.ReadBatches(ctx, c, dst.Of(d.Topic, d.Partition),
			max(s.PEnd, ph.Start, from), min(next.PStart, ph.End), func(raw protocol.Batch) error {
				b := logread.Header(raw)
				if err := CountV(raw, &b); err != nil {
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

// CopyClean reads the copy that a rebuild has appended to replace the log that clients see, the shown log. own is the first stretch of that
// copy. clean is false if it finds a dead batch whose records the copy will not write again behind it (H1). shared is true if such batches
// concern only the copy's own records, so that the part shared with the shown log can be kept.
func (d *Reader) CopyClean(
	ctx context.Context,
	c conns.Broker,
	b epoch.Book,
	own epoch.Span,
	dst conns.Leader,
	ph Ends,
) (clean, shared bool, err error) {
	w := b.Work().Walk(own.VStart, true)
	clean, shared = true, true
	err = conns.ReadBatches(ctx, c, dst.Of(d.Topic, d.Partition), max(own.PStart, ph.Start), ph.End, func(raw protocol.Batch) error {
		x := logread.Header(raw)
		if err := CountV(raw, &x); err != nil {
			return err
		}
		// A batch above the end of the shown log gets no copy. It is a late write of records that would have been
		// mirrored next without the stop.
		same := x.Stamped && b.Log.Chain.At(x.V) == x.Epoch && x.V+max(x.Count, x.VCount, 1) <= b.Shadow.Target
		switch _, v := w.Next(x); {
		case v == epoch.Live || v == epoch.Hidden || x.Control:
			// Neither a live batch, nor Lockstep's own padding (Hidden), nor a transaction marker can displace a live record.
		case x.P < own.PStart:
			// The broker has the batch before the copy, so the copy's records are the later ones.
		case same && x.V >= w.V():
			// The batch repeats records of the shown log that the copy has not reached yet, so they will be written again behind it.
		default:
			clean = false
			shared = shared && same && x.V >= own.VStart
		}
		return nil
	})
	return clean, shared, err
}
