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

// advance returns the time up to which the offsets topic has been read. It first moves that time forward if the consumer has reached the
// high watermarks in ends.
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

// readFeedEnds reads the offsets topic's high watermarks as the consumer's next target. It does so at most once after each check of the
// source's cluster id, and only if the previous target has been reached.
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
	// High watermarks that another wave has read are reused, if they were requested no earlier than the last check of the source's cluster
	// id.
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
