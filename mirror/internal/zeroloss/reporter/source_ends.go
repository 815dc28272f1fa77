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

// catchUpWithin is how soon a copy must reach an end offset that was read from the source. A copy that takes longer has not caught up, and
// its clients must not begin to wait for it.
const catchUpWithin = 2 * time.Second

// comparedAt returns a journal position such that the copy has all records that the source had at that position. It returns 0 if the copy
// has not reached a recently read end offset of the source.
func (r *Reporter) comparedAt(k partkey.Key, reach engine.SafeProgress) int64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	if p := r.sourceEnds[k]; p.token == reach.Token && reach.Safe >= p.end && time.Now().Before(p.until) {
		return p.at
	}
	return 0
}

// readSourceEnds reads the source's end offsets for the wanted partitions. It skips a partition whose copy is still working towards an end
// offset that was read earlier. A copy that reaches such an end in time counts as caught up, and fronts may then begin to hold its
// responses.
//
// The result says whether to call again soon. It is true if a usable end offset was read, or if none had to be read and a wanted partition
// is being copied.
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
