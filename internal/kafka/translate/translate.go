// Package translate converts single offsets of a mirrored partition between the offsets that clients see (virtual) and the brokers' offsets
// (physical). An offset identifies the next record to read, so a consumer gets the same record at both offsets.
//
// Only an offset in a mirrored range of the log needs requests to the brokers, because the source's offsets are stored in the headers of
// the mirrored batches.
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

// Partition converts the offsets of one mirrored partition between the numbering that clients see and the numbering of the destination's
// brokers. It is used for single offsets, such as a consumer group's committed offset.
type Partition struct {
	Client    *kgo.Client // must connect directly to the brokers, not to a proxy
	Topic     string
	Partition int32
	Log       *epoch.Log
}

// ToBrokers converts v, an offset as clients see it, into the brokers' offset. If the log ends with mirrored records and v lies beyond
// them, ToBrokers returns the lowest offset that the next record can get.
func (t Partition) ToBrokers(ctx context.Context, v int64) (int64, error) {
	spans := t.Log.Spans
	i := t.Log.SpanAtV(v)
	if i < 0 {
		return spans[0].PStart, nil
	}
	s, open := spans[i], i+1 == len(spans)
	switch p := s.PStart + v - s.VStart; {
	case s.Kind != epoch.Native:
	case open || p < t.visibleEnd(i):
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

// FromBrokers converts the brokers' offset p into the offset that clients see.
func (t Partition) FromBrokers(ctx context.Context, p int64) (int64, error) {
	spans := t.Log.Spans
	i := t.Log.SpanAtP(p)
	open := i+1 == len(spans)
	switch {
	case i < 0:
		return spans[0].VStart, nil
	case open && spans[i].Kind == epoch.Native:
		return t.Log.NativeEnd(p), nil
	case !open && p >= t.visibleEnd(i):
		return spans[i+1].VStart, nil
	case spans[i].Kind == epoch.Native:
		return min(spans[i].VStart+p-spans[i].PStart, spans[i+1].VStart), nil
	}
	r, err := t.reader(ctx, i)
	for at := max(p, r.start); err == nil && at < r.end; {
		var runs []OffsetRun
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

// visibleEnd returns the brokers' offset at which the batches that clients can see end in span i. A span is a range of the log that was
// either mirrored or written by clients. Span i must not be the log's last span.
func (t Partition) visibleEnd(i int) int64 {
	if end := t.Log.Spans[i].PEnd; end >= 0 {
		return end
	}
	return t.Log.Spans[i+1].PStart
}

// OffsetRun maps N consecutive offsets between their two numberings. The offsets begin at V as clients see them, and at P in the brokers'
// log.
type OffsetRun struct{ V, P, N int64 }

// OffsetRuns maps the offsets that a mirrored batch has in the destination's log to the source's offsets, which clients see. Each element
// of the result covers a range of consecutive offsets. b must not be a hidden batch. `at` gives b's position in both numberings, and
// `flags` has the flags that the mirror stored in b's header.
func OffsetRuns(r *protocol.Recoder, b protocol.Batch, at epoch.Placed, flags uint8) ([]OffsetRun, error) {
	if flags&epoch.FlagRenumbered == 0 {
		return []OffsetRun{{at.V, at.P, at.PEnd - at.P}}, nil
	}
	shown, err := r.Undensify(b, at.V, at.Epoch, flags&epoch.FlagLogAppend != 0)
	if err != nil {
		return nil, err
	}
	var runs []OffsetRun
	err = r.Records(shown, func(rec protocol.RecordView) bool {
		runs = append(runs, OffsetRun{V: at.V + int64(rec.OffsetDelta), N: 1})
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

// spanReader reads the batches in one mirrored range of a partition's log, as far as the brokers still have them. It is used to convert
// single offsets between the numbering that clients see and the brokers' numbering.
type spanReader struct {
	log        *epoch.Log
	broker     kmsg.Requestor
	query      logread.Query
	recoder    *protocol.Recoder
	start, end int64
	// vStart is the range's first offset as clients see it. vEnd is an estimate of the range's end in the same numbering.
	vStart, vEnd int64
}

func (t Partition) reader(ctx context.Context, span int) (r spanReader, err error) {
	s := t.Log.Spans[span]
	r = spanReader{
		log:     t.Log,
		query:   logread.Query{MaxBytes: 64 << 10},
		recoder: protocol.NewRecoder(protocol.DefaultMaxOut),
		vStart:  s.VStart,
	}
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
		r.end = t.visibleEnd(span)
		r.vEnd = t.Log.Spans[span+1].VStart
		return r, nil
	}
	r.end, err = logread.OffsetOf(ctx, r.broker, logread.HighWatermark, r.query.Target)
	r.vEnd = s.VStart + r.end - s.PStart
	return r, err
}

// read finds the first batches in [from, to) that clients can see, and returns their offsets in the clients' and the brokers' numbering.
// next is the brokers' offset after the batches that were read.
func (r spanReader) read(ctx context.Context, from, to int64) (runs []OffsetRun, next int64, err error) {
	for next = from; next < to && len(runs) == 0; {
		c, err := logread.Read(ctx, r.broker, r.query, next, to)
		if err != nil {
			return nil, 0, err
		}
		err = logread.Each(next, min(c.Next, to),
			func(int64) (logread.Chunk, error) { return c, nil }, func(b protocol.Batch, _ bool) error {
				h := logread.Header(b)
				switch at, class := r.log.Classify(h); class {
				case epoch.Invalid:
					return errors.New("this version can't read a batch's stamp")
				case epoch.Live:
					more, err := OffsetRuns(r.recoder, b, at, h.Flags)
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

// search finds the first record that clients see at offset v or above. If there is no such record, search returns the position after the
// last record, and false. It is an interpolation search, which assumes that the offsets without records are spread evenly. Every third step
// bisects the range instead.
func (r spanReader) search(ctx context.Context, v int64) (found OffsetRun, ok bool, _ error) {
	lo := r.start
	hi := r.end
	hiV := r.vEnd
	behind := OffsetRun{V: r.vStart, P: r.start}
	for step := 1; lo < hi; step++ {
		share := min(float64(v-behind.V)/float64(max(hiV-behind.V, 1)), 1)
		if step%3 == 0 {
			share = 0.5
		}
		at := min(max(lo+int64(share*float64(hi-lo)), lo), hi-1)
		runs, end, err := r.read(ctx, at, hi)
		switch {
		case err != nil:
			return OffsetRun{}, false, err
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
				return OffsetRun{V: max(v, run.V), P: run.P + max(v-run.V, 0)}, true, nil
			}
			behind = OffsetRun{V: run.V + run.N, P: run.P + run.N}
		}
		lo = end
	}
	if !ok {
		found = behind
	}
	return found, ok, nil
}
