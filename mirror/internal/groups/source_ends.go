package groups

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
)

// sourceEnd is one partition's result of a ListOffsets request to the source: the high watermark or the log start offset, with its leader
// epoch (or -1). It shows how far the copy must get before group offsets may be copied.
type sourceEnd struct {
	offset int64
	epoch  int32
}

// endsTimeout limits a ListOffsets or Metadata request to the source. After a timeout, the next sync cycle repeats the request.
const endsTimeout = 2 * time.Second

// These are the offsets that listOffsets can request.
const (
	latest   = logread.HighWatermark
	earliest = logread.Start
)

// listOffsets returns the high watermark or the log start offset of each partition whose leader responds. For a partition that the cluster
// has deleted, it returns 0, because no more records will come from that partition.
func (c *groupClient) listOffsets(ctx context.Context, keys []partkey.Key, which logread.OffsetSpec) map[partkey.Key]sourceEnd {
	ctx, cancel := context.WithTimeout(ctx, endsTimeout)
	defer cancel()
	listed := c.leaders.Offsets(ctx, which, keys)
	ends := make(map[partkey.Key]sourceEnd, len(keys))
	for _, k := range keys {
		switch a := listed.Of(k.Topic, k.Partition); {
		case a.Err == nil:
			ends[k] = sourceEnd{a.Offset, a.Epoch}
		case ask.Absent(a.Err):
			ends[k] = sourceEnd{0, -1}
		}
	}
	return ends
}

// sameTopics reports, for each topic of the partitions, whether a broker's Metadata response still contains the topic with the id that was
// mirrored. If either id is unknown, the name alone counts.
func sameTopics(ctx context.Context, broker kmsg.Requestor, parts []*Partition) (map[string]bool, error) {
	if len(parts) == 0 {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, endsTimeout)
	defer cancel()
	ids := map[string]kadm.TopicID{}
	for _, p := range slices.Backward(parts) {
		ids[p.Topic] = p.bounds.TopicID
	}
	p, err := ask.Topics(ctx, broker, slices.Collect(maps.Keys(ids))...)
	if err != nil {
		return nil, err
	}
	same := map[string]bool{}
	none := kadm.TopicID{}
	for name, id := range ids {
		switch t := p.Topic(name); {
		case t.Err == nil:
			same[name] = id == t.ID || id == none || t.ID == none
		case ask.Retriable(t.Err) && !ask.Absent(t.Err):
			err = t.Err
		}
	}
	return same, err
}
