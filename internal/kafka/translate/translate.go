// Package translate converts single offsets of a mirror partition between the log that clients see and the brokers'.
// An offset names the next record to read, so a reader gets the same record at both. Only an offset in a mirrored span
// needs the brokers, whose batches' stamps tell it.
package translate

import (
	"context"
	"errors"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// Partition is a mirror partition.
type Partition struct {
	Client    *kgo.Client // reaches the brokers, not a proxy
	Topic     string
	Partition int32
	Log       *epoch.Log
}

// ToBrokers returns the brokers' offset for virtual offset v. Beyond the end of an open mirrored span, that is the lowest
// offset that the next record can get.
func (t Partition) ToBrokers(ctx context.Context, v int64) (int64, error) {
	spans := t.Log.Spans
	i := t.Log.SpanAtV(v)
	if i < 0 {
		return spans[0].PStart, nil
	}
	s, open := spans[i], i+1 == len(spans)
	switch p := s.PStart + v - s.VStart; {
	case s.Kind != epoch.Native:
	case open || p < t.liveEnd(i):
		return p, nil
	default:
		return spans[i+1].PStart, nil
	}
	r, err := t.reader(ctx, i)
	if err != nil {
		return 0, err
	}
	found, ok, err := r.search(ctx, v)
	if !ok && !open {
		found.P = spans[i+1].PStart
	}
	return max(found.P, r.start), err
}

// FromBrokers returns the virtual offset for the brokers' offset p.
func (t Partition) FromBrokers(ctx context.Context, p int64) (int64, error) {
	spans := t.Log.Spans
	i := t.Log.SpanAtP(p)
	open := i+1 == len(spans)
	switch {
	case i < 0:
		return spans[0].VStart, nil
	case open && spans[i].Kind == epoch.Native:
		return t.Log.NativeEnd(p), nil
	case !open && p >= t.liveEnd(i):
		return spans[i+1].VStart, nil
	case spans[i].Kind == epoch.Native:
		return min(spans[i].VStart+p-spans[i].PStart, spans[i+1].VStart), nil
	}
	r, err := t.reader(ctx, i)
	for at := max(p, r.start); err == nil && at < r.end; {
		var runs []Run
		runs, at, err = r.read(ctx, at, r.end)
		for _, run := range runs {
			if run.P+run.N > p {
				return run.V + max(p-run.P, 0), nil
			}
		}
	}
	switch {
	case err != nil:
		return 0, err
	case !open:
		return spans[i+1].VStart, nil
	}
	r.end = min(r.end, p)
	last, _, err := r.search(ctx, epoch.MaxVirtualOffset+1)
	return max(last.V, t.Log.Start), err
}

// End returns the brokers' high watermark.
func (t Partition) End(ctx context.Context) (int64, error) {
	broker, target, err := ask.Leader(ctx, t.Client, t.Topic, t.Partition)
	if err != nil {
		return 0, err
	}
	return logread.OffsetOf(ctx, broker, logread.HighWatermark, target)
}

// liveEnd returns a physical offset from which the closed span i has no live batch.
func (t Partition) liveEnd(i int) int64 {
	if end := t.Log.Spans[i].PEnd; end >= 0 {
		return end
	}
	return t.Log.Spans[i+1].PStart
}

// Run is N offsets in a row that begin at V for clients and at P at the brokers.
type Run struct{ V, P, N int64 }

// Runs returns the offsets of a live batch that lies at the given place. flags are those of its stamp.
func Runs(r *protocol.Recoder, b protocol.Batch, at epoch.Placed, flags uint8) ([]Run, error) {
	if flags&epoch.FlagRenumbered == 0 {
		return []Run{{at.V, at.P, at.PEnd - at.P}}, nil
	}
	shown, err := r.Undensify(b, at.V, at.Epoch, flags&epoch.FlagLogAppend != 0)
	if err != nil {
		return nil, err
	}
	var runs []Run
	err = r.Records(shown, func(rec protocol.RecordView) bool {
		runs = append(runs, Run{V: at.V + int64(rec.OffsetDelta), N: 1})
		return true
	})
	if err != nil {
		return nil, err
	}
	n := 0
	err = r.Records(b, func(rec protocol.RecordView) bool {
		runs[n].P = at.P + int64(rec.OffsetDelta)
		n++
		return n < len(runs)
	})
	return runs, err
}

// reader reads what the brokers still have of one mirrored span.
type reader struct {
	log        *epoch.Log
	broker     kmsg.Requestor
	query      logread.Query
	recoder    *protocol.Recoder
	start, end int64
	// vStart is the span's first virtual offset, and vEnd a guess at its end.
	vStart, vEnd int64
}

func (t Partition) reader(ctx context.Context, span int) (r reader, err error) {
	s := t.Log.Spans[span]
	r = reader{log: t.Log, query: logread.Query{MaxBytes: 64 << 10}, recoder: protocol.NewRecoder(protocol.DefaultMaxOut), vStart: s.VStart}
	r.broker, r.query.Target, err = ask.Leader(ctx, t.Client, t.Topic, t.Partition)
	if err != nil {
		return r, err
	}
	r.start, err = logread.OffsetOf(ctx, r.broker, logread.Start, r.query.Target)
	if err != nil {
		return r, err
	}
	r.start = max(r.start, s.PStart)
	if span+1 < len(t.Log.Spans) {
		r.end = t.liveEnd(span)
		r.vEnd = t.Log.Spans[span+1].VStart
		return r, nil
	}
	r.end, err = logread.OffsetOf(ctx, r.broker, logread.HighWatermark, r.query.Target)
	r.vEnd = s.VStart + r.end - s.PStart
	return r, err
}

// read returns the first live runs in [from, to), and the offset after the batches that it has read.
func (r reader) read(ctx context.Context, from, to int64) (runs []Run, next int64, err error) {
	for next = from; next < to && len(runs) == 0; {
		c, err := logread.Read(ctx, r.broker, r.query, next, to)
		if err != nil {
			return nil, 0, err
		}
		err = logread.Each(next, min(c.Next, to),
			func(int64) (logread.Chunk, error) { return c, nil }, func(b protocol.Batch, _ bool) error {
				h := logread.Header(b)
				switch at, verdict := r.log.Classify(h); verdict {
				case epoch.Invalid:
					return errors.New("this version can't read a batch's stamp")
				case epoch.Live:
					more, err := Runs(r.recoder, b, at, h.Flags)
					runs = append(runs, more...)
					return err
				}
				return nil
			})
		if err != nil {
			return nil, 0, err
		}
		next = c.Next
	}
	return runs, next, nil
}

// search finds the first record at or above v. If there is none, it returns the place behind the last one, and false. It
// guesses as if the holes were spread evenly, and every third step halves the range.
func (r reader) search(ctx context.Context, v int64) (found Run, ok bool, _ error) {
	lo := r.start
	hi := r.end
	hiV := r.vEnd
	behind := Run{V: r.vStart, P: r.start}
	for step := 1; lo < hi; step++ {
		share := min(float64(v-behind.V)/float64(max(hiV-behind.V, 1)), 1)
		if step%3 == 0 {
			share = 0.5
		}
		at := min(max(lo+int64(share*float64(hi-lo)), lo), hi-1)
		runs, end, err := r.read(ctx, at, hi)
		switch {
		case err != nil:
			return Run{}, false, err
		case len(runs) == 0:
			hi = at
			continue
		case runs[0].V > v:
			hi = min(at, runs[0].P)
			hiV = runs[0].V
			found = runs[0]
			ok = true
			continue
		}
		for _, run := range runs {
			if run.V+run.N > v {
				return Run{V: max(v, run.V), P: run.P + max(v-run.V, 0)}, true, nil
			}
			behind = Run{V: run.V + run.N, P: run.P + run.N}
		}
		lo = end
	}
	if !ok {
		found = behind
	}
	return found, ok, nil
}
