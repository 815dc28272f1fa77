package fill

import (
	"context"
	"errors"
	"math"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// KeptError is a lasting reason why a log is not replaced without an operator.
type KeptError string

func (e KeptError) Error() string { return string(e) }

const (
	errLarge  KeptError = "the copy is too large or too old"
	errOthers KeptError = "the copy has records that were cut, repeated or written by others"

	// mostReplaced is how many bytes of a partition are copied again unasked.
	mostReplaced = 64 << 20
)

// Copy is a mirrored log that is to be deleted, filled and mirrored again in the same partition.
type Copy struct {
	Log      *epoch.Log
	From, To int64 // where its first fill has ended, and about where the next one will
	Begun    bool  // an earlier try was interrupted, and may have left its batches
}

// Replaceable reads the partition, and returns the end below which it holds nothing but a small copy. Otherwise it returns
// a [KeptError].
func (p Partition) Replaceable(ctx context.Context, c Copy) (end int64, _ error) {
	l, err := p.look(ctx)
	if err != nil {
		return 0, err
	}
	configs, errConfigs := ask.TopicConfigs(ctx, p.Client, p.Topic)
	denied, errRights := Undeletable(ctx, l.Requestor, []string{p.Topic})
	switch err := errors.Join(errConfigs, errRights); {
	case err != nil:
		return 0, err
	case len(denied) > 0:
		return 0, KeptError("its user lacked Delete on the topic")
	case configs[p.Topic].Compacts():
		return 0, KeptError("the topic has become compacted")
	}
	size, span, err := l.measure(ctx, c)
	switch {
	case err != nil:
		// The log can't be read, or holds more than a small copy.
	case size <= 0:
		// The partition has no mirrored records, so deleting it loses nothing, and nothing is copied twice.
	case c.Begun:
		// An earlier try may have hidden or deleted the old copy already, so the limits below must not keep it from being finished.
	case l.start > c.From:
		// The log no longer begins where the fill ended, so the copy is old enough to have lost records. It is left to the operator.
		err = errLarge
	case !oneSegment(configs[p.Topic], size, span, c.To-l.end):
		// The old copy, the filler and the new copy would not fit into one segment, so a search by time could miss records (H35).
		err = errLarge
	}
	return l.end, err
}

// measure returns the bytes of a copy, and the milliseconds between its oldest and its newest batch.
func (l leader) measure(ctx context.Context, c Copy) (size, span int64, _ error) {
	oldest, newest := int64(math.MaxInt64), int64(-1)
	walker := c.Log.Walk(0, false).Lenient(c.Log.Open().PStart)
	err := logread.Each(l.start, l.end, func(at int64) (logread.Chunk, error) {
		return logread.Read(ctx, l.Requestor, logread.Query{Target: l.Target, MaxBytes: 1 << 20}, at, l.end)
	}, func(b protocol.Batch, _ bool) error {
		if Is(b) {
			return nil
		}
		h := logread.Header(b)
		if !h.Stamped {
			return errOthers
		}
		if c.Begun && h.Gen < c.Log.Spans[0].Gen {
			return nil
		}
		if _, verdict := walker.Next(h); verdict != epoch.Live {
			return errOthers
		}
		oldest = min(oldest, b.MaxTimestamp())
		newest = max(newest, b.MaxTimestamp())
		size += int64(b.Size())
		if size > mostReplaced {
			return errLarge
		}
		return nil
	})
	return size, newest - oldest, err
}

// oneSegment reports whether a copy, some offsets of filler and the same copy again fit into one segment. A broker looks
// for a time only in the first segment that has had a later one. So deleted records would hide their copies in the next.
func oneSegment(c ask.Configs, size, span, offsets int64) bool {
	filler := Bytes(offsets)
	if codec := c.Values["compression.type"]; codec != "producer" && codec != "zstd" {
		filler = 10 * offsets // that is its size without compression
	}
	return 2*size+filler <= c.Int("segment.bytes")/10*9 && span < c.Int("segment.ms")-max(c.Int("segment.jitter.ms"), 0)
}
