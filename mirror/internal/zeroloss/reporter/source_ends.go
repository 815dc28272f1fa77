package reporter

import (
	"context"
	"maps"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/mirror/internal/engine"
)

// sourceEnd is a partition's high watermark on the source, which the copy must reach before a deadline to count as caught up. It also has
// the position that the zero-loss journal had reached before the high watermark was read.
type sourceEnd struct {
	token   uint64
	at, end int64
	until   time.Time
}

// catchUpWithin is how soon a copy must reach an end offset that was read from the source, to count as caught up. Fronts begin to hold a
// partition's responses only then, so that clients never wait for a copy that is far behind.
const catchUpWithin = 2 * time.Second

// comparedAt returns when the copy last caught up with the source, or 0 if it has not reached a recently read end offset. The time is given
// as a position in the zero-loss journal: the position that had been read just before that end offset was looked up.
func (r *Reporter) comparedAt(k partkey.Key, reach engine.SafeProgress) int64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	if p := r.sourceEnds[k]; p.token == reach.Token && reach.Safe >= p.end && time.Now().Before(p.until) {
		return p.at
	}
	return 0
}

// readSourceEnds reads the source's end offsets for the given partitions. A copy that reaches such an offset within catchUpWithin counts as
// caught up, and fronts may then begin to hold responses for the partition. A partition is skipped if its copy is still working towards an
// offset that was read earlier.
//
// The result says whether to call again soon. It is true if a usable end offset was read. If all partitions were skipped, it is true if any
// of them is being copied.
func (r *Reporter) readSourceEnds(ctx context.Context, wanted []*engine.Partition) (copying bool) {
	r.mu.Lock()
	maps.DeleteFunc(r.sourceEnds, func(_ partkey.Key, p sourceEnd) bool { return time.Now().After(p.until) })
	pending := maps.Clone(r.sourceEnds)
	r.mu.Unlock()
	var keys []partkey.Key
	var topics []string
	at := r.o.Journal.Position()
	before := map[*engine.Partition]engine.SafeProgress{}
	for _, p := range wanted {
		reach, ok := p.SafeProgress()
		reported, _ := r.part(p.Key())
		if was := pending[p.Key()]; ok && (was.token != reach.Token || was.at <= reported.ComparedAt) {
			keys = append(keys, p.Key())
			topics = append(topics, p.Key().Topic)
			before[p] = reach
		}
		copying = copying || ok
	}
	if len(keys) == 0 {
		return copying
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	picture, err := ask.Topics(ctx, r.o.Source.For(ctx), topics...)
	if err != nil {
		return false
	}
	ends := picture.Fenced().Offsets(ctx, logread.HighWatermark, keys)
	gotEnd := false
	for p, reach := range before {
		k := p.Key()
		end := ends.Of(k.Topic, k.Partition)
		switch {
		case end.Err != nil:
			continue
		case end.Offset < reach.Safe:
			// The source's end is below what is already copied, as on a new leader that lags. The copy would wrongly count as caught up.
			continue
		case !reach.SourceID.IsZero() && [16]byte(reach.SourceID) != picture.Topic(k.Topic).ID:
			continue // The source has another topic of that name, whose end says nothing about the copy.
		}

		r.mu.Lock()
		r.sourceEnds[k] = sourceEnd{reach.Token, at, end.Offset, time.Now().Add(catchUpWithin)}
		gotEnd = true
		r.mu.Unlock()
		r.Moved(p)
	}
	return gotEnd
}
