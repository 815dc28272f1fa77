package groups

import (
	"context"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/groups/grouprights"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
)

// progress proves how far the feed has come. A feed that is silent may merely be late, and the verdict must not vouch
// for the commits that are still on their way. Sync.mu guards it.
type progress struct {
	next    map[int32]int64 // what the feed reads next, by partition of the offsets topic
	ends    map[int32]int64 // that it has yet to reach, or nil
	asked   time.Time       // the ends are no older than this
	through time.Time       // all earlier commits have become hints
}

// advance returns through, after a look at whether the feed has reached the ends.
func (p *progress) advance() time.Time {
	for n, end := range p.ends {
		if p.next[n] < end {
			return p.through
		}
	}
	if p.ends != nil {
		p.ends = nil
		p.through = p.asked
	}
	return p.through
}

// askFeedEnds gives the feed its next ends to reach, once for each greeting of the source.
func (s *Sync) askFeedEnds(ctx context.Context) {
	p := &s.feed.progress
	s.mu.Lock()
	p.advance()
	due := p.ends == nil && p.asked.Before(s.contact.greeted)
	s.mu.Unlock()
	if !due {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, lastSource)
	defer cancel()
	// Another wave's ends will do if they were asked for at the greeting or later.
	ends, _, err := s.src.feedEnds.Get(ctx, s.now, s.contact.greeted.Add(-time.Nanosecond), func() (map[int32]int64, error) {
		listed, err := ask.Offsets(ctx, s.src.cl, logread.HighWatermark, grouprights.OffsetsTopic)
		return byPartition(listed), err
	})
	s.mu.Lock()
	defer s.mu.Unlock()
	p.asked = s.contact.greeted
	if err == nil {
		p.ends = ends
	}
}

func byPartition(listed ask.Listed) map[int32]int64 {
	out := map[int32]int64{}
	for k, offset := range listed.Known() {
		out[k.Partition] = offset
	}
	return out
}
