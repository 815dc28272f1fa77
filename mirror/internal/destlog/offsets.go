package destlog

import (
	"context"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// VirtualAt translates a broker's offset into an offset that clients see. The result is the offset of the first visible record at or after
// the given offset. In some batches, the mirror has renumbered the records to close gaps between their offsets. Within such a batch, the
// result is the batch's base offset.
func (d *Reader) VirtualAt(ctx context.Context, c conns.Broker, l *epoch.Log, dst conns.Leader, ph Ends, at int64) (int64, error) {
	i := l.SpanAtP(at)
	if i < 0 {
		return l.Spans[0].VStart, nil
	}
	s := &l.Spans[i]
	limit := l.NativeEnd(ph.End)
	to := ph.End
	if i+1 < len(l.Spans) {
		limit = l.Spans[i+1].VStart
		to = min(to, l.Spans[i+1].PStart)
	}
	if s.Kind == epoch.Native {
		return min(s.VStart+at-s.PStart, limit), nil
	}
	v := limit
	err := conns.ReadBatches(ctx, c, dst.Target(d.Topic, d.Partition), at, to, func(raw protocol.Batch) error {
		b := logread.Header(raw)
		pl, class := l.Classify(b)
		if class != epoch.Live {
			return nil
		}
		v = pl.V
		if b.Flags&epoch.FlagRenumbered == 0 {
			v += max(at-pl.P, 0)
		}
		return errFound
	})
	return v, ignoreFound(err)
}

// PhysicalAt translates v, an offset that clients see, into the broker's offset of the first visible record at or after v. If there is no
// such record yet, it returns the lowest offset that the record could get. If v lies within a batch whose records the mirror has
// renumbered, the result is the batch's base offset.
func (d *Reader) PhysicalAt(ctx context.Context, c conns.Broker, l *epoch.Log, dst conns.Leader, ph Ends, v int64) (int64, error) {
	for i := max(l.SpanAtV(v), 0); ; i++ {
		s := &l.Spans[i]
		lo := max(s.PStart, ph.Start)
		hi := ph.End
		last := i+1 == len(l.Spans)
		if !last {
			hi = min(hi, l.Spans[i+1].PStart)
		}
		v = max(v, s.VStart)
		if s.Kind == epoch.Native {
			if at := max(lo, s.PStart+v-s.VStart); at < hi || last {
				return at, nil
			}
			continue
		}
		at, end, err := d.findVisible(ctx, c, l, dst, i, lo, hi, v)
		if err != nil || at >= 0 {
			return at, err
		}
		if last {
			return end, nil
		}
	}
}

// findVisible searches for the first visible record at or after v, an offset that clients see. It reads the broker's offsets [lo, hi),
// which must lie in the mirrored part of the log that l.Spans[i] describes.
//
// Both results are broker's offsets. The first is the record's offset, or -1. The second is the end of the last visible batch before the
// record. If the search has read no such batch, it is the offset at which the reading began.
func (d *Reader) findVisible(
	ctx context.Context,
	c conns.Broker,
	l *epoch.Log,
	dst conns.Leader,
	i int,
	lo, hi, v int64,
) (at, end int64, err error) {
	from, err := d.bisect(ctx, c, l, dst, lo, hi, v)
	if err != nil {
		return -1, -1, err
	}
	at, end = -1, from
	err = conns.ReadBatches(ctx, c, dst.Target(d.Topic, d.Partition), from, hi, func(raw protocol.Batch) error {
		b := logread.Header(raw)
		pl, class := l.Classify(b)
		if class != epoch.Live || pl.Span != i {
			return nil
		}
		if err := SetVirtualCount(raw, &b); err != nil {
			return err
		}
		pl, _ = l.Classify(b)
		if pl.VEnd <= v {
			end = pl.PEnd
			return nil
		}
		at = pl.P
		if b.Flags&epoch.FlagRenumbered == 0 {
			at += max(v-pl.V, 0)
		}
		return errFound
	})
	return at, end, ignoreFound(err)
}

// RoundDown returns the base offset of the visible batch that contains offset t, or t if there is no such batch. t and the result are
// offsets as clients see them. pEnd is the log's end at the broker, and vEnd is the end that clients see.
func (d *Reader) RoundDown(ctx context.Context, c conns.Broker, l *epoch.Log, dst conns.Leader, pEnd, vEnd, t int64) (int64, error) {
	i := l.SpanAtV(t)
	if i < 0 || t == l.Spans[i].VStart || t >= vEnd {
		return t, nil
	}
	s := &l.Spans[i]
	hi := pEnd
	if i+1 < len(l.Spans) {
		hi = min(hi, l.Spans[i+1].PStart)
	}
	lo := s.PStart
	if s.Kind == epoch.Native {
		lo = s.PStart + t - s.VStart
		hi = min(lo+1, hi)
	} else {
		var err error
		lo, err = d.bisect(ctx, c, l, dst, lo, hi, t)
		if err != nil {
			return 0, err
		}
	}
	r := t
	err := conns.ReadBatches(ctx, c, dst.Target(d.Topic, d.Partition), lo, hi, func(raw protocol.Batch) error {
		b := logread.Header(raw)
		pl, v := l.Classify(b)
		if v != epoch.Live || pl.Span != i {
			return nil
		}
		if err := SetVirtualCount(raw, &b); err != nil {
			return err
		}
		pl, _ = l.Classify(b)
		if pl.V < t && t < pl.VEnd {
			r = pl.V
		}
		if pl.VEnd <= t {
			return nil
		}
		return errFound
	})
	return r, ignoreFound(err)
}

// bisect does a binary search for the visible batch that contains t, an offset that clients see. It searches the broker's offsets [lo, hi)
// of a mirrored range of the log, and returns a broker's offset at or before that batch.
func (d *Reader) bisect(ctx context.Context, c conns.Broker, l *epoch.Log, dst conns.Leader, lo, hi, t int64) (int64, error) {
	for hi-lo > 1000 {
		mid := lo + (hi-lo)/2
		v, at := int64(-1), mid
		err := conns.ReadBatches(ctx, c, dst.Target(d.Topic, d.Partition), mid, hi, func(raw protocol.Batch) error {
			if pl, class := l.Classify(logread.Header(raw)); class == epoch.Live {
				v, at = pl.V, pl.P
				return errFound
			}
			return nil
		})
		if err := ignoreFound(err); err != nil {
			return 0, err
		}
		if v < 0 || v > t {
			hi = mid
		} else {
			lo = max(at, lo+1)
		}
	}
	return lo, nil
}
