package groups

import (
	"context"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/groups/grouprights"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
)

// feedProgress tracks up to which time Lockstep has read the source's __consumer_offsets topic. It compares the consumer's position with
// the topic's high watermarks, because a consumer that receives nothing may merely lag. The verdict needs this time, so that it doesn't
// count unread commits as copied. Sync.mu guards the fields.
type feedProgress struct {
	next       map[int32]int64 // the next offset to read, by partition of the offsets topic
	ends       map[int32]int64 // the high watermarks that the consumer has yet to reach, or nil
	endsReadAt time.Time       // ends was read at this time or later
	through    time.Time       // all commits before this time have been read from the offsets topic
}

// advance returns the time up to which Lockstep has read the source's __consumer_offsets topic. If the reading has reached the high
// watermarks in p.ends, advance first moves that time forward to when they were requested.
func (p *feedProgress) advance() time.Time {
	for n, end := range p.ends {
		if p.next[n] < end {
			return p.through
		}
	}
	if p.ends != nil {
		p.ends = nil
		p.through = p.endsReadAt
	}
	return p.through
}

// readFeedEnds reads the high watermarks of the source's __consumer_offsets topic. When Lockstep has consumed the topic that far, it has
// seen all commits up to the last time that the source was checked (contact.checkedAt). So readFeedEnds acts at most once for each such
// check, and only if the previous high watermarks have been reached.
func (s *Sync) readFeedEnds(ctx context.Context) {
	p := &s.feed.progress
	s.mu.Lock()
	p.advance()
	due := p.ends == nil && p.endsReadAt.Before(s.contact.checkedAt)
	s.mu.Unlock()
	if !due {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, sourceTimeout)
	defer cancel()
	// The syncs of all waves share this response. It will count as covering all commits before contact.checkedAt, so a response that was
	// requested earlier is not reused.
	ends, _, err := s.src.feedEnds.Get(ctx, s.now, s.contact.checkedAt.Add(-time.Nanosecond), func() (map[int32]int64, error) {
		listed, err := ask.Offsets(ctx, s.src.cl, logread.HighWatermark, grouprights.OffsetsTopic)
		return byPartition(listed), err
	})
	s.mu.Lock()
	defer s.mu.Unlock()
	p.endsReadAt = s.contact.checkedAt
	if err == nil {
		p.ends = ends
	}
}

func byPartition(listed ask.ListedOffsets) map[int32]int64 {
	out := map[int32]int64{}
	for k, offset := range listed.Known() {
		out[k.Partition] = offset
	}
	return out
}
