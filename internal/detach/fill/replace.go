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

// NotReplaceableError is the reason why Lockstep won't replace a partition's copy automatically. To replace a copy is to delete its
// records, fill the partition further, and mirror the records again. The reason is permanent, so an operator must decide about the copy.
type NotReplaceableError string

func (e NotReplaceableError) Error() string { return string(e) }

const (
	errLarge  NotReplaceableError = "the copy is too large or too old"
	errOthers NotReplaceableError = "the copy has records that have diverged, were repeated or were written by others"

	// maxReplacedBytes limits the size of a partition's copy that Lockstep may delete and mirror again by itself, in order to fill the
	// partition further. A larger copy needs an operator's decision.
	maxReplacedBytes = 64 << 20
)

// Copy describes a partition's mirrored records, as input for the check whether Lockstep may delete them and mirror them again. Lockstep
// does that when the source's log gets its first holes, because the partition must then be filled further.
type Copy struct {
	Log      *epoch.Log
	From, To int64 // From is where the first fill ended, and To is about where the next fill will end
	Begun    bool  // an earlier try was interrupted, and may have left its batches in the log
}

// Replaceable checks whether Lockstep may delete a partition's mirrored records by itself, in order to fill the partition further and
// mirror them again. That is allowed only if the partition has few mirrored records, and no other records. Replaceable returns the end
// offset up to which it has checked. If the records must not be deleted, it returns a [NotReplaceableError].
func (p Partition) Replaceable(ctx context.Context, c Copy) (end int64, _ error) {
	l, err := p.findLeader(ctx)
	if err != nil {
		return 0, err
	}
	configs, errConfigs := ask.TopicConfigs(ctx, p.Client, p.Topic)
	denied, errRights := Undeletable(ctx, l.Requestor, []string{p.Topic})
	switch err := errors.Join(errConfigs, errRights); {
	case err != nil:
		return 0, err
	case len(denied) > 0:
		return 0, NotReplaceableError("its user lacked Delete on the topic")
	case configs[p.Topic].Compacts():
		return 0, NotReplaceableError("the topic has become compacted")
	}
	size, timeRange, err := l.measure(ctx, c)
	switch {
	case err != nil:
		// The log can't be read, or holds more than a small copy.
	case size <= 0:
		// The partition has no mirrored records, so deleting it loses nothing, and nothing is copied twice.
	case c.Begun:
		// An interrupted try to delete the records and mirror them again may already have hidden or deleted them. That work must be
		// finished, so skip the remaining checks.
	case l.start > c.From:
		// The log no longer begins where the fill ended, so its oldest mirrored records have been deleted, for example by retention. The
		// operator must decide about such an old copy.
		err = errLarge
	case !fitsOneSegment(configs[p.Topic], size, timeRange, c.To-l.end):
		// The present records, the further fill and the records that are mirrored again would not fit into one segment. A look-up by time
		// would then search only the segment with the deleted records, and miss the records in the next segment (H35).
		err = errLarge
	}
	return l.end, err
}

// measure returns the size of a copy in bytes, and the milliseconds between its oldest and its newest batch.
func (l leader) measure(ctx context.Context, c Copy) (size, timeRange int64, _ error) {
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
		if _, visibility := walker.Next(h); visibility != epoch.Live {
			return errOthers
		}
		oldest = min(oldest, b.MaxTimestamp())
		newest = max(newest, b.MaxTimestamp())
		size += int64(b.Size())
		if size > maxReplacedBytes {
			return errLarge
		}
		return nil
	})
	return size, newest - oldest, err
}

// fitsOneSegment reports whether one segment can hold a partition's mirrored records twice, with a fill of the given number of offsets in
// between. That is the log's content after the records have been deleted and mirrored again.
//
// A segment keeps its highest timestamp even after its records are deleted. A look-up by time searches only the first segment whose highest
// timestamp is late enough. So it would miss any record that was mirrored again into the next segment.
func fitsOneSegment(c ask.Configs, size, timeRange, offsets int64) bool {
	filler := Bytes(offsets)
	if codec := c.Values["compression.type"]; codec != "producer" && codec != "zstd" {
		filler = 10 * offsets // the size of the filler without compression
	}
	return 2*size+filler <= c.Int("segment.bytes")/10*9 && timeRange < c.Int("segment.ms")-max(c.Int("segment.jitter.ms"), 0)
}
