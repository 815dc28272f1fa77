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

// FindAbandonedWrites finds hidden batches whose records have not been written again as visible records, and adds them to r (H1). Such
// batches come from writes with an unknown outcome, after which the mirror begins a new range of the log. So only the gaps between the
// ranges are read, each from the last visible batch of a mirrored range on. The parameter from is the lowest broker's offset to read.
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
// clients currently see. The parameter own is the first range of the log that was written for the replacement.
//
// A hidden batch is harmful unless the replacement writes the same records again after it, because the log cleaner keeps the later record
// of a key (H1). clean reports that no batch is harmful. shared reports that no harmful batch affects the records below own.VStart. The
// replacement can then go on sharing these records with the current log.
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
		// same means that the batch only duplicates records that clients see now, which the replacement will contain too. It is false for a
		// batch that reaches beyond those records, such as a delayed write that landed after mirroring had ended.
		same := x.Stamped && b.Log.Chain.At(x.V) == x.Epoch && x.V+max(x.Count, x.VCount, 1) <= b.Shadow.Target
		switch _, v := w.Next(x); {
		case v == epoch.Live || v == epoch.Hidden || x.Control:
			// The log cleaner can't drop a visible record in favour of this batch. The batch is visible itself, or is a transaction marker,
			// or holds only Lockstep's own filler records.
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
