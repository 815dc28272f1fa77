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

// Undescribable returns, sorted, the wanted topics that exist although the user may not describe them. listed is the result of [All], from
// which brokers silently omit such topics. Undescribable finds the topics with DescribeLogDirs, which lists every partition and requires
// only Describe on the cluster.
//
// The result is known to be complete only if the error is nil, which requires a response from every broker.
func Undescribable(ctx context.Context, cl *kgo.Client, listed kadm.TopicDetails, wanted func(topic string) bool) ([]string, error) {
	stored, incomplete := storedTopics(ctx, cl, listed)
	maps.DeleteFunc(stored, func(topic string, _ bool) bool { return listed.Has(topic) || !wanted(topic) })
	if len(stored) == 0 {
		return nil, incomplete
	}
	// A topic may also be missing from listed because it was created later, or is being deleted. So request each topic by name.
	names := slices.Sorted(maps.Keys(stored))
	byName, err := Topics(ctx, cl, names...)
	if err != nil {
		return nil, err
	}
	var denied []string
	for _, name := range names {
		switch err := byName.Topic(name).Err; {
		case errors.Is(err, kerr.TopicAuthorizationFailed):
			denied = append(denied, name)
		case err != nil && !Absent(err):
			incomplete = errors.Join(incomplete, withLocation(partkey.Of(name, wholeTopic), err))
		}
	}
	return denied, incomplete
}

// storedTopics returns the topics in the log directories of all brokers. Together with an error, it may return the topics of only some
// brokers.
func storedTopics(ctx context.Context, cl *kgo.Client, listed kadm.TopicDetails) (map[string]bool, error) {
	cluster, err := Topics(ctx, cl)
	if err != nil {
		return nil, err
	}
	brokers := cluster.Brokers.NodeIDs()
	sizes := make([]map[partkey.Key]int64, len(brokers))
	errs := make([]error, len(brokers))
	var wg sync.WaitGroup
	for i, id := range brokers {
		wg.Go(func() { sizes[i], errs[i] = logSizes(ctx, cl, id, nil) })
	}
	wg.Wait()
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

// coversListed returns an error if a search of the brokers' log directories may have missed a topic. stored has the topics that the search
// found, and listed has the topics from a Metadata response. The search can't be trusted if a broker with a replica is down, or if it found
// none of the topics in the Metadata response.
func coversListed(stored map[string]bool, brokers []int32, listed kadm.TopicDetails) error {
	found := len(listed) == 0
	for name, t := range listed {
		found = found || stored[name]
		for _, p := range t.Partitions {
			for _, id := range p.Replicas {
				if !slices.Contains(brokers, id) {
					// The replica's broker is down, so its log directories were not searched. A topic that exists only on that broker would
					// be missed.
					return fmt.Errorf("broker %d is down", id)
				}
			}
		}
	}
	if !found { // a Kafka service without disks may respond with empty log directories
		return errors.New("the brokers' log directories don't name the cluster's topics")
	}
	return nil
}

// Sizes returns the size in bytes of each given partition on its leader's disk. It omits the partitions whose size the leader doesn't
// report.
func (p *Snapshot) Sizes(ctx context.Context, keys []partkey.Key) map[partkey.Key]int64 {
	led := map[int32][]partkey.Key{}
	for _, k := range keys {
		leader, _, err := p.locate(k)
		if err == nil {
			led[leader] = append(led[leader], k)
		}
	}
	all := map[partkey.Key]int64{}
	for leader, keys := range led {
		sizes, _ := logSizes(ctx, p.cl, leader, keys) // after an error, use the sizes from the readable directories
		for _, k := range keys {
			size, ok := sizes[k]
			if ok {
				all[k] = size
			}
		}
	}
	return all
}

// logSizes requests from one broker the sizes of the given partitions, or of all its partitions if keys is nil.
func logSizes(ctx context.Context, cl *kgo.Client, broker int32, keys []partkey.Key) (_ map[partkey.Key]int64, failed error) {
	req := kmsg.NewPtrDescribeLogDirsRequest()
	byTopic := map[string][]int32{}
	for _, k := range keys {
		byTopic[k.Topic] = append(byTopic[k.Topic], k.Partition)
	}
	for topic, partitions := range byTopic {
		req.Topics = append(req.Topics, kmsg.DescribeLogDirsRequestTopic{Topic: topic, Partitions: partitions})
	}
	raw, err := cl.Broker(int(broker)).RetriableRequest(ctx, req)
	if err != nil {
		return nil, fmt.Errorf("broker %d: %w", broker, err)
	}
	resp := raw.(*kmsg.DescribeLogDirsResponse)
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
				sizes[k] = max(sizes[k], p.Size) // a replica that is moving between two directories is listed twice
			}
		}
	}
	if failed != nil {
		return sizes, fmt.Errorf("broker %d: %w", broker, failed)
	}
	return sizes, nil
}
