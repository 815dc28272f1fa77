package destlog

import (
	"context"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// On a compacted topic, Kafka's cleaner keeps the later record of a key, even a dead one (H1). These methods find the
// dead batches that could displace a live record.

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

// CopyClean reads the copy from span own on. clean is false if it finds a dead batch that no live copy will follow
// (H1). shared is true if such batches concern only the copy's own records, so that the part shared with the shown log
// can be kept.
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
			// Live batches, the records that open a span, and transaction markers displace no live record.
		case x.P < own.PStart:
			// The batch lies before the copy.
		case same && x.V >= w.V():
			// Its live copy will follow.
		default:
			clean = false
			shared = shared && same && x.V >= own.VStart
		}
		return nil
	})
	return clean, shared, err
}
