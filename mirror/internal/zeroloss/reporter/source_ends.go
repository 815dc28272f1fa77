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

// probe is the source's end, as it was after the journal had reached a position.
type probe struct {
	token   uint64
	at, end int64
	until   time.Time
}

// near is how soon a partition must reach that end. One that takes longer has not caught up, and its clients must not begin
// to wait for it.
const near = 2 * time.Second

// upto returns the position up to which a partition has all that the source had, or 0.
func (r *Reporter) upto(k partkey.Key, reach engine.SafeProgress) int64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	if p := r.probes[k]; p.token == reach.Token && reach.Safe >= p.end && time.Now().Before(p.until) {
		return p.at
	}
	return 0
}

// probe asks the source for the ends of the partitions that are not on their way to one. A copy that reaches such an end in time counts as
// caught up, and fronts may begin to hold its clients' responses. probe reports whether any of the partitions is being copied.
func (r *Reporter) probe(ctx context.Context, wanted []*engine.Partition) (flows bool) {
	r.mu.Lock()
	maps.DeleteFunc(r.probes, func(_ partkey.Key, p probe) bool { return time.Now().After(p.until) })
	pending := maps.Clone(r.probes)
	r.mu.Unlock()
	var keys []partkey.Key
	var topics []string
	at := r.o.Journal.Position()
	before := map[*engine.Partition]engine.SafeProgress{}
	for _, p := range wanted {
		reach, ok := p.Reach()
		told, _ := r.part(p.Key())
		if was := pending[p.Key()]; ok && (was.token != reach.Token || was.at <= told.Upto) {
			keys = append(keys, p.Key())
			topics = append(topics, p.Key().Topic)
			before[p] = reach
		}
		flows = flows || ok
	}
	if len(keys) == 0 {
		return flows
	}
	ctx, cancel := context.WithTimeout(ctx, requestLimit)
	defer cancel()
	picture, err := ask.Topics(ctx, r.o.Source.For(ctx), topics...)
	if err != nil {
		return false
	}
	ends := picture.Fenced().Offsets(ctx, logread.HighWatermark, keys)
	answered := false
	for p, reach := range before {
		k := p.Key()
		end := ends.Of(k.Topic, k.Partition)
		switch {
		case end.Err != nil:
			continue
		case end.Offset < reach.Safe:
			// The source's end is below what is copied (Safe), as on a new leader that lags. The copy would wrongly count as caught up.
			continue
		case !reach.SourceID.IsZero() && [16]byte(reach.SourceID) != picture.Topic(k.Topic).ID:
			continue // The source has another topic of that name, whose end says nothing about the copy.
		}

		r.mu.Lock()
		r.probes[k] = probe{reach.Token, at, end.Offset, time.Now().Add(near)}
		answered = true
		r.mu.Unlock()
		r.Moved(p)
	}
	return answered
}
