package topics

import (
	"context"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicrules"
)

// Brokers count hidden batches towards retention.bytes just like visible ones. So while a mirrored topic has hidden batches, Lockstep adds
// their size to the source's retention.bytes (M6).

// hiddenOffsets estimates how many of the broker's offsets contain hidden records. Offsets below start are not counted. The visible records
// lie in ranges of the log that are called spans. The hidden offsets are those before the first span, and those between a span's last
// visible record and the next span.
func hiddenOffsets(l *epoch.Log, start int64) int64 {
	var hidden int64
	for i, s := range l.Spans {
		from := start
		if i > 0 {
			prev := l.Spans[i-1]
			from = prev.PEnd
			if from < prev.PStart {
				// It is unknown at which of the broker's offsets the previous span's visible records end. They occupy at most as many
				// offsets as clients see in that span, so that number serves as the estimate.
				from = prev.PStart + s.VStart - prev.VStart
			}
			from = max(from, start)
		}
		hidden += max(0, s.PStart-from)
	}
	return hidden
}

// withHiddenBytes returns retention plus the size of the hidden records. That size is rounded up to whole segments, because a broker
// deletes only whole segments.
func withHiddenBytes(retention, hidden, segment int64) int64 {
	segment = max(segment, 1)
	return retention + (hidden+segment-1)/segment*segment
}

// roomForHidden returns by how many bytes the copy's retention.bytes must exceed the source's, to make room for hidden batches. It
// estimates their size from the mean size of mirrored records. While that mean is unknown, it returns the current difference.
func (s *Syncer) roomForHidden(ctx context.Context, topic string, partitions int, src, have topicrules.Configs) (int64, error) {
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
		found = found || hiddenOffsets(e.Log, 0) > 0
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
	if err := starts.ErrExceptRetriable(); err != nil {
		return 0, refuse("authorization", "list start offsets of topic %s on the destination: %w", topic, err)
	}
	var most int64
	for p, l := range logs {
		if at := starts.Of(topic, int32(p)); at.Err == nil {
			most = max(most, hiddenOffsets(l, at.Offset))
		}
	}
	hidden := int64(float64(most) * float64(bytes) / float64(offsets))
	return withHiddenBytes(keep, hidden, src.Int("segment.bytes")) - keep, nil
}
