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

// sourceEnd is a partition's high watermark or log start, and the leader epoch there (or -1).
type sourceEnd struct {
	offset int64
	epoch  int32
}

// endsLimit bounds the question for the ends, which the next cycle repeats.
const endsLimit = 2 * time.Second

// The ends that listOffsets can ask for.
const (
	latest   = logread.HighWatermark
	earliest = logread.Start
)

// listOffsets returns an end of each partition whose leader answers. That of a partition
// which the cluster has deleted is 0, because nothing more will come of it.
func (c *cluster) listOffsets(ctx context.Context, keys []partkey.Key, which logread.Which) map[partkey.Key]sourceEnd {
	ctx, cancel := context.WithTimeout(ctx, endsLimit)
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

// sameTopics reports which of the partitions' topics a broker still shows as the ones that were mirrored.
func sameTopics(ctx context.Context, broker kmsg.Requestor, parts []*Part) (map[string]bool, error) {
	if len(parts) == 0 {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, endsLimit)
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
		case ask.Passing(t.Err) && !ask.Absent(t.Err):
			err = t.Err
		}
	}
	return same, err
}
