package groups

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/kconn"
)

// The requests in this file go to single brokers and are not retried, so that a
// dead broker costs little time.

// nextBrokerAfter is how long one broker has before id asks another as well.
const nextBrokerAfter = 300 * time.Millisecond

// id returns the cluster's id, from whichever broker answers first.
func (c *cluster) id(ctx context.Context, limit time.Duration) (string, error) {
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	brokers := append(c.cl.DiscoveredBrokers(), c.cl.SeedBrokers()...)
	answers := make(chan *string, len(brokers))
	errs := make(chan error, len(brokers))
	for asked, failed := 0, 0; ; asked++ {
		if asked < len(brokers) {
			b := brokers[asked]
			wg.Go(func() {
				req := kmsg.NewPtrMetadataRequest()
				req.Topics = []kmsg.MetadataRequestTopic{}
				if resp, err := req.RequestWith(ctx, b); err != nil {
					errs <- err
				} else {
					answers <- resp.ClusterID
				}
			})
		}
		select {
		case id := <-answers:
			if id == nil {
				return "", nil
			}
			return *id, nil
		case err := <-errs:
			if failed++; failed == len(brokers) {
				return "", kconn.OfClient(c.cl, err)
			}
		case <-time.After(nextBrokerAfter):
		}
	}
}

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
func (c *cluster) listOffsets(ctx context.Context, keys []partkey.Key, which logread.Mark) map[partkey.Key]sourceEnd {
	ctx, cancel := context.WithTimeout(ctx, endsLimit)
	defer cancel()
	ends := make(map[partkey.Key]sourceEnd, len(keys))
	sizes := c.findLeaders(ctx, keys)
	byBroker := map[int32][]logread.Target{}
	for _, k := range keys {
		broker, ok := c.leaders[k]
		if !ok {
			if n, told := sizes[k.Topic]; told && int(k.Partition) >= n {
				ends[k] = sourceEnd{0, -1}
			}
			continue
		}
		byBroker[broker] = append(byBroker[broker], logread.Target{Topic: k.Topic, Partition: k.Partition, Epoch: logread.AnyEpoch})
	}
	var mu sync.Mutex
	var wg sync.WaitGroup
	for broker, parts := range byBroker {
		wg.Go(func() {
			answers, _ := logread.Offsets(ctx, c.cl.Broker(int(broker)), which, parts...) // the next cycle asks again
			mu.Lock()
			defer mu.Unlock()
			for i, a := range answers {
				if a.Err == nil {
					ends[partkey.Of(parts[i].Topic, parts[i].Partition)] = sourceEnd{a.Offset, a.Epoch}
				}
			}
		})
	}
	wg.Wait()
	known := keys
	if which == latest { // it is asked of all partitions, so the others' leaders are not needed any more
		known = slices.Collect(maps.Keys(c.leaders))
	}
	for _, k := range known {
		if _, ok := ends[k]; !ok {
			delete(c.leaders, k)
		}
	}
	return ends
}

// findLeaders looks up the leaders that are not known. It returns how many partitions
// the topics have that it has asked about.
func (c *cluster) findLeaders(ctx context.Context, keys []partkey.Key) (sizes map[string]int) {
	req, seen := kmsg.NewPtrMetadataRequest(), map[string]bool{}
	for _, k := range keys {
		if _, ok := c.leaders[k]; !ok && !seen[k.Topic] {
			seen[k.Topic] = true
			req.Topics = append(req.Topics, kmsg.MetadataRequestTopic{Topic: &k.Topic})
		}
	}
	if len(seen) == 0 {
		return nil
	}
	resp, err := req.RequestWith(ctx, c.cl)
	if err != nil {
		return nil
	}
	sizes = map[string]int{}
	for _, t := range resp.Topics {
		if t.Topic != nil && (t.ErrorCode == 0 || t.ErrorCode == kerr.UnknownTopicOrPartition.Code) {
			sizes[*t.Topic] = len(t.Partitions)
		}
		for _, p := range t.Partitions {
			if t.Topic != nil && p.Leader >= 0 {
				c.leaders[partkey.Of(*t.Topic, p.Partition)] = p.Leader
			}
		}
	}
	return sizes
}

// sameTopics reports which of the partitions' topics a broker still shows as the ones that were mirrored.
func sameTopics(ctx context.Context, broker kmsg.Requestor, parts []*Part) (map[string]bool, error) {
	if len(parts) == 0 {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, endsLimit)
	defer cancel()
	req, ids := kmsg.NewPtrMetadataRequest(), map[string][16]byte{}
	for _, p := range parts {
		if _, ok := ids[p.Topic]; !ok {
			ids[p.Topic] = p.bounds.TopicID
			req.Topics = append(req.Topics, kmsg.MetadataRequestTopic{Topic: &p.Topic})
		}
	}
	resp, err := req.RequestWith(ctx, broker)
	if err != nil {
		return nil, err
	}
	same := map[string]bool{}
	for _, t := range resp.Topics {
		switch unsure := kerr.ErrorForCode(t.ErrorCode); {
		case t.Topic == nil, t.ErrorCode == kerr.UnknownTopicOrPartition.Code:
		case unsure == nil:
			id := ids[*t.Topic]
			same[*t.Topic] = id == t.TopicID || id == [16]byte{} || t.TopicID == [16]byte{}
		case kerr.IsRetriable(unsure):
			err = unsure
		}
	}
	return same, err
}
