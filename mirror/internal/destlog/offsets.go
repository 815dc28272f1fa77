package destlog

import (
	"context"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// VirtualAt returns the virtual offset of the first live record at or after physical offset at. Within a renumbered
// batch it returns the batch's base.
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
	err := conns.ReadBatches(ctx, c, dst.Of(d.Topic, d.Partition), at, to, func(raw protocol.Batch) error {
		b := logread.Header(raw)
		pl, verdict := l.Classify(b)
		if verdict != epoch.Live {
			return nil
		}
		v = pl.V
		if b.Flags&epoch.FlagRenumbered == 0 {
			v += max(at-pl.P, 0)
		}
		return errFound
	})
	return v, notFound(err)
}

// PhysicalAt returns the physical offset of the first live record at or after virtual offset v. If there is none yet,
// it returns the lowest offset that one could get. Within a renumbered batch it returns the batch's base.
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
		at, end, err := d.liveAt(ctx, c, l, dst, i, lo, hi, v)
		if err != nil || at >= 0 {
			return at, err
		}
		if last {
			return end, nil
		}
	}
}

// liveAt searches [lo, hi) of mirrored span i for the first live record at or after virtual offset v. at is its
// physical offset, or -1. end is the end of the last live batch that the search passed, or else where it began to read.
func (d *Reader) liveAt(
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
	err = conns.ReadBatches(ctx, c, dst.Of(d.Topic, d.Partition), from, hi, func(raw protocol.Batch) error {
		b := logread.Header(raw)
		pl, verdict := l.Classify(b)
		if verdict != epoch.Live || pl.Span != i {
			return nil
		}
		if err := CountV(raw, &b); err != nil {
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
	return at, end, notFound(err)
}

// RoundDown returns the base of the live batch that contains virtual offset t, or t if there is none. pEnd and vEnd are
// the log's ends.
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
	err := conns.ReadBatches(ctx, c, dst.Of(d.Topic, d.Partition), lo, hi, func(raw protocol.Batch) error {
		b := logread.Header(raw)
		pl, v := l.Classify(b)
		if v != epoch.Live || pl.Span != i {
			return nil
		}
		if err := CountV(raw, &b); err != nil {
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
	return r, notFound(err)
}

// bisect finds a physical offset in [lo, hi) of a mirrored span at or before
// the live batch that holds virtual offset t.
func (d *Reader) bisect(ctx context.Context, c conns.Broker, l *epoch.Log, dst conns.Leader, lo, hi, t int64) (int64, error) {
	for hi-lo > 1000 {
		mid := lo + (hi-lo)/2
		v, at := int64(-1), mid
		err := conns.ReadBatches(ctx, c, dst.Of(d.Topic, d.Partition), mid, hi, func(raw protocol.Batch) error {
			if pl, verdict := l.Classify(logread.Header(raw)); verdict == epoch.Live {
				v, at = pl.V, pl.P
				return errFound
			}
			return nil
		})
		if err := notFound(err); err != nil {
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
