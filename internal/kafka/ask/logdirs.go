package ask

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
)

// Hidden returns the wanted topics that exist although the user may not describe them, sorted. listed is the result of [All], in
// which brokers silently leave those out. Their log directories name every partition, to any user with Describe on the cluster.
//
// Only a nil error proves that no further topic is hidden. It takes an answer from every broker.
func Hidden(ctx context.Context, cl *kgo.Client, listed kadm.TopicDetails, wanted func(topic string) bool) ([]string, error) {
	stored, incomplete := storedTopics(ctx, cl, listed)
	maps.DeleteFunc(stored, func(topic string, _ bool) bool { return listed.Has(topic) || !wanted(topic) })
	if len(stored) == 0 {
		return nil, incomplete
	}
	// The others were created after the list, or are being deleted.
	names := slices.Sorted(maps.Keys(stored))
	byName, err := Topics(ctx, cl, names...)
	if err != nil {
		return nil, err
	}
	var hidden []string
	for _, name := range names {
		switch err := byName.Topic(name).Err; {
		case errors.Is(err, kerr.TopicAuthorizationFailed):
			hidden = append(hidden, name)
		case err != nil && !Absent(err):
			incomplete = errors.Join(incomplete, about(partkey.Of(name, wholeTopic), err))
		}
	}
	return hidden, incomplete
}

// storedTopics returns the topics in all log directories. With an error, it has those of some brokers.
func storedTopics(ctx context.Context, cl *kgo.Client, listed kadm.TopicDetails) (map[string]bool, error) {
	cluster, err := Topics(ctx, cl)
	if err != nil {
		return nil, err
	}
	brokers := cluster.Brokers.NodeIDs()
	sizes := make([]map[partkey.Key]int64, len(brokers))
	errs := make([]error, len(brokers))
	var asking sync.WaitGroup
	for i, id := range brokers {
		asking.Go(func() { sizes[i], errs[i] = logSizes(ctx, cl, id, nil) })
	}
	asking.Wait()
	stored := map[string]bool{}
	for _, of := range sizes {
		for k := range of {
			stored[k.Topic] = true
		}
	}
	for _, err := range errs {
		if err != nil {
			return stored, err
		}
	}
	return stored, coversListed(stored, brokers, listed)
}

// coversListed holds the log directories against the topics that are known to exist.
func coversListed(stored map[string]bool, brokers []int32, listed kadm.TopicDetails) error {
	found := len(listed) == 0
	for name, t := range listed {
		found = found || stored[name]
		for _, p := range t.Partitions {
			for _, id := range p.Replicas {
				if !slices.Contains(brokers, id) { // a hidden topic may have all its replicas there
					return fmt.Errorf("broker %d is down", id)
				}
			}
		}
	}
	if !found { // a service without disks may answer with empty directories
		return errors.New("the brokers' log directories don't name the cluster's topics")
	}
	return nil
}

// Sizes returns the bytes that the picture's leaders have on their disks for some partitions. It leaves out those that it isn't told.
func (p *Picture) Sizes(ctx context.Context, keys []partkey.Key) map[partkey.Key]int64 {
	led := map[int32][]partkey.Key{}
	for _, k := range keys {
		leader, _, err := p.locate(k)
		if err == nil {
			led[leader] = append(led[leader], k)
		}
	}
	all := map[partkey.Key]int64{}
	for leader, keys := range led {
		sizes, _ := logSizes(ctx, p.cl, leader, keys) // the other directories still count
		for _, k := range keys {
			size, told := sizes[k]
			if told {
				all[k] = size
			}
		}
	}
	return all
}

// logSizes asks one broker about some of its partitions, or about all if keys is nil.
func logSizes(ctx context.Context, cl *kgo.Client, broker int32, keys []partkey.Key) (_ map[partkey.Key]int64, failed error) {
	req := kmsg.NewPtrDescribeLogDirsRequest()
	byTopic := map[string][]int32{}
	for _, k := range keys {
		byTopic[k.Topic] = append(byTopic[k.Topic], k.Partition)
	}
	for topic, partitions := range byTopic {
		req.Topics = append(req.Topics, kmsg.DescribeLogDirsRequestTopic{Topic: topic, Partitions: partitions})
	}
	answer, err := cl.Broker(int(broker)).RetriableRequest(ctx, req)
	if err != nil {
		return nil, fmt.Errorf("broker %d: %w", broker, err)
	}
	resp := answer.(*kmsg.DescribeLogDirsResponse)
	failed = kerr.ErrorForCode(resp.ErrorCode)
	if resp.Version < 3 && len(resp.Dirs) == 0 { // before Kafka 3.2, a refusal has no error code
		failed = kerr.ClusterAuthorizationFailed
	}
	sizes := map[partkey.Key]int64{}
	for _, dir := range resp.Dirs {
		if dir.ErrorCode != 0 {
			failed = kerr.ErrorForCode(dir.ErrorCode)
		}
		for _, t := range dir.Topics {
			for _, p := range t.Partitions {
				k := partkey.Of(t.Topic, p.Partition)
				sizes[k] = max(sizes[k], p.Size) // a replica that moves between directories is in both
			}
		}
	}
	if failed != nil {
		return sizes, fmt.Errorf("broker %d: %w", broker, failed)
	}
	return sizes, nil
}
