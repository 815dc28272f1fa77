package topics

import (
	"context"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicrules"
)

// Dead batches count for the broker's retention.bytes like live ones, so a
// mirror topic gets room for them on top of the source's value, while they are
// there (hazard M6).

// deadOffsets estimates how many physical offsets from start on are dead. It
// counts those before the first span, and those between the live end of a span and
// the start of the next.
func deadOffsets(l *epoch.Log, start int64) int64 {
	var dead int64
	for i, s := range l.Spans {
		from := start
		if i > 0 {
			prev := l.Spans[i-1]
			from = prev.PEnd
			if from < prev.PStart { // the live end is unknown, but the span's virtual length bounds it
				from = prev.PStart + s.VStart - prev.VStart
			}
			from = max(from, start)
		}
		dead += max(0, s.PStart-from)
	}
	return dead
}

// withDead adds room for dead bytes to retention.bytes. It rounds up to whole
// segments, because a broker deletes nothing smaller.
func withDead(retention, dead, segment int64) int64 {
	segment = max(segment, 1)
	return retention + (dead+segment-1)/segment*segment
}

// roomForDead returns what retention.bytes needs on top of the source's value while a partition of the topic holds
// dead batches. It estimates their size from the mean size of mirrored records. Until that is known, the room that the
// topic has stays.
func (s *Syncer) roomForDead(ctx context.Context, topic string, partitions int, src, have topicrules.Configs) (int64, error) {
	keep := src.Int("retention.bytes")
	if keep <= 0 || have == nil {
		return 0, nil
	}
	var logs []*epoch.Log
	found := false
	var bytes, offsets int64
	for p := range int32(partitions) {
		e := s.local.View.Partition(topic, p)
		if e == nil || e.Log == nil {
			logs = append(logs, &epoch.Log{})
			continue
		}
		logs = append(logs, e.Log)
		found = found || deadOffsets(e.Log, 0) > 0
		b, n := s.host.Appended(topic, p)
		bytes, offsets = bytes+b, offsets+n
	}
	switch {
	case !found:
		return 0, nil
	case offsets == 0:
		return max(have.Int("retention.bytes")-keep, 0), nil
	}
	starts, _ := ask.Offsets(ctx, s.local.Client, logread.Start, topic)
	if err := starts.Unanswered(); err != nil {
		return 0, refuse("authorization", "list start offsets of topic %s on the destination: %w", topic, err)
	}
	var most int64
	for p, l := range logs {
		if at := starts.Of(topic, int32(p)); at.Err == nil {
			most = max(most, deadOffsets(l, at.Offset))
		}
	}
	dead := int64(float64(most) * float64(bytes) / float64(offsets))
	return withDead(keep, dead, src.Int("segment.bytes")) - keep, nil
}
