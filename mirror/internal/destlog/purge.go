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

// DivergedRetention is how long the records that a failback has truncated are kept for `lockstep diverged`. It equals Kafka's default
// retention.
const DivergedRetention = 7 * 24 * time.Hour

// PurgeEnd returns the offset up to which the broker may delete the log, because no record below that offset is visible. The last visible
// batch is always kept, because the next instance that mirrors the partition needs it to find the log's end.
//
// final reports that the result won't rise until the log start offset that clients see rises. If final is false, a later call may allow
// more to be deleted.
func (d *Reader) PurgeEnd(
	ctx context.Context,
	c conns.Broker,
	r *ledger.PartitionState,
	dst conns.Leader,
	ph Ends,
) (to int64, final bool, err error) {
	l := &r.Log
	i := l.SpanAtV(l.Start - 1) // the range of the log that contains the last deleted record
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
	err = conns.ReadBatches(ctx, c, dst.Target(d.Topic, d.Partition), from, ph.End, func(raw protocol.Batch) error {
		b := logread.Header(raw)
		if _, class := l.Classify(b); class != epoch.Live {
			return nil
		}
		if err := SetVirtualCount(raw, &b); err != nil {
			return err
		}
		place, _ := l.Classify(b)
		// If the log start offset lies in a hole, the batch before the hole is kept. Otherwise consumers at that offset would be out of
		// range.
		if place.V <= l.Start {
			to = b.P
		}
		final = place.VEnd > l.Start
		if final {
			return errFound
		}
		return nil
	})
	if err := ignoreFound(err); err != nil {
		return 0, false, err
	}
	diverged, kept, err := d.retainedDiverged(ctx, c, r, dst, ph)
	if kept && diverged < to {
		return diverged, false, nil
	}
	return to, final, err
}

// retainedDiverged reports whether the records that the latest failback has truncated must still be kept. If so, from is a broker's offset
// at or before these records.
func (d *Reader) retainedDiverged(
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
	i := r.Log.SpanAtV(r.Cut.From-1) + 1 // the first range of the log after the truncation
	if i == len(spans) || spans[i].PStart <= ph.Start {
		return 0, false, nil
	}
	if i > 0 {
		from = spans[i-1].PStart
		if spans[i-1].Kind == epoch.Native {
			from += r.Cut.From - spans[i-1].VStart
		}
	}
	err = conns.ReadBatches(ctx, c, dst.Target(d.Topic, d.Partition), spans[i].PStart-1, spans[i].PStart, func(last protocol.Batch) error {
		kept = time.Since(time.UnixMilli(last.MaxTimestamp())) < DivergedRetention
		return nil
	})
	return from, kept, err
}
