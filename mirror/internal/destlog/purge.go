package destlog

import (
	"context"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// CutsKept is how long records that a failback has cut stay for `lockstep diverged`. It is Kafka's default retention.
const CutsKept = 7 * 24 * time.Hour

// PurgeEnd returns a physical offset below which no record is shown. The last live batch always stays, because it tells
// a new owner where the log ends. final is false if more can go later without a change of the log's start.
func (d *Reader) PurgeEnd(
	ctx context.Context,
	c conns.Broker,
	r *ledger.PartitionState,
	dst conns.Leader,
	ph Ends,
) (to int64, final bool, err error) {
	l := &r.Log
	i := l.SpanAtV(l.Start - 1) // it holds the last deleted record
	if i < 0 {
		return 0, true, nil
	}
	s, hi := &l.Spans[i], ph.End
	if i+1 < len(l.Spans) {
		hi = min(hi, l.Spans[i+1].PStart)
	}
	from := max(s.PStart, ph.Start)
	if s.Kind == epoch.Native {
		from = max(from, s.PStart+l.Start-1-s.VStart)
	} else {
		from, err = d.bisect(ctx, c, l, dst, from, hi, l.Start-1)
		if err != nil {
			return 0, false, err
		}
	}
	err = conns.ReadBatches(ctx, c, dst.Of(d.Topic, d.Partition), from, ph.End, func(raw protocol.Batch) error {
		b := logread.Header(raw)
		if _, verdict := l.Classify(b); verdict != epoch.Live {
			return nil
		}
		if err := CountV(raw, &b); err != nil {
			return err
		}
		place, _ := l.Classify(b)
		// A start that lies in a hole needs the batch before it. Readers there would otherwise be out of range.
		if place.V <= l.Start {
			to = b.P
		}
		final = place.VEnd > l.Start
		if final {
			return errFound
		}
		return nil
	})
	if err := notFound(err); err != nil {
		return 0, false, err
	}
	cut, kept, err := d.keptCut(ctx, c, r, dst, ph)
	if kept && cut < to {
		return cut, false, nil
	}
	return to, final, err
}

// keptCut returns a physical offset at or before the records that the newest start has cut, if they are still kept.
func (d *Reader) keptCut(
	ctx context.Context,
	c conns.Broker,
	r *ledger.PartitionState,
	dst conns.Leader,
	ph Ends,
) (from int64, kept bool, err error) {
	if r.Cut == nil || r.Cut.End <= r.Cut.From {
		return 0, false, nil
	}
	spans := r.Log.Spans
	i := r.Log.SpanAtV(r.Cut.From-1) + 1 // the first span after the cut
	if i == len(spans) || spans[i].PStart <= ph.Start {
		return 0, false, nil
	}
	if i > 0 {
		from = spans[i-1].PStart
		if spans[i-1].Kind == epoch.Native {
			from += r.Cut.From - spans[i-1].VStart
		}
	}
	err = conns.ReadBatches(ctx, c, dst.Of(d.Topic, d.Partition), spans[i].PStart-1, spans[i].PStart, func(last protocol.Batch) error {
		kept = time.Since(time.UnixMilli(last.MaxTimestamp())) < CutsKept
		return nil
	})
	return from, kept, err
}
