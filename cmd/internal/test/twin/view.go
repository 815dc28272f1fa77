package twin

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

// view is what a client can find out about a cluster.
type view struct {
	topics  map[string]topicView
	offsets map[groupKey]int64
}

type topicView struct {
	id         [16]byte
	configs    map[string]config
	partitions []partitionView
}

type config struct {
	value string
	own   bool // it is set on the topic, and not a broker's default
}

func (c config) String() string {
	if c.own {
		return c.value
	}
	return c.value + " by default"
}

type partitionView struct {
	epoch              int32
	start, stable, end int64
	records            []oracle.Rec // the committed ones
	batches            []oracle.Batch
}

// hasRecords reports whether a committed record lies at or after one offset, and before another.
func (p partitionView) hasRecords(from, to int64) bool {
	return slices.ContainsFunc(p.records, func(r oracle.Rec) bool { return from <= r.Offset && r.Offset < to })
}

type groupKey struct {
	group, topic string
	partition    int32
}

func (k groupKey) String() string {
	return fmt.Sprintf("group %q in %s-%d", k.group, k.topic, k.partition)
}

func (v view) has(topic string, partition int32) bool {
	return int(partition) < len(v.topics[topic].partitions)
}

// partition returns an empty one if the view lacks it.
func (v view) partition(topic string, partition int32) partitionView {
	if !v.has(topic, partition) {
		return partitionView{}
	}
	return v.topics[topic].partitions[partition]
}

// values returns those of a topic's records.
func (v view) values(topic string) (all []string) {
	for _, p := range v.topics[topic].partitions {
		for _, r := range p.records {
			all = append(all, string(r.Value))
		}
	}
	return all
}

func (v view) hasGroup(group string) bool {
	for k := range v.offsets {
		if k.group == group {
			return true
		}
	}
	return false
}

// groupKeys returns the keys that any of the views has, in order.
func groupKeys(views ...view) (keys []groupKey) {
	for _, v := range views {
		keys = slices.AppendSeq(keys, maps.Keys(v.offsets))
	}
	slices.SortFunc(keys, func(a, b groupKey) int { return cmp.Compare(a.String(), b.String()) })
	return slices.Compact(keys)
}

// The timestamps of ListOffsets that stand for the ends of a log.
const (
	latest   = -1
	earliest = -2
)

// blind says what a look leaves out: whole topics, only their records, or groups. A nil function leaves out nothing.
type blind struct{ topic, records, group func(name string) bool }

func hides(f func(string) bool, name string) bool { return f != nil && f(name) }

// look reads the whole cluster.
func (c *client) look(ctx context.Context) (view, error) { return c.lookWithout(ctx, blind{}) }

func (c *client) lookWithout(ctx context.Context, b blind) (view, error) {
	v := view{topics: map[string]topicView{}, offsets: map[groupKey]int64{}}
	metadata, err := c.topics(ctx)
	if err != nil {
		return v, fmt.Errorf("its metadata: %w", err)
	}
	maps.DeleteFunc(metadata, func(name string, _ kmsg.MetadataResponseTopic) bool { return internal(name) || hides(b.topic, name) })
	counts := map[string]int{}
	for name, t := range metadata {
		counts[name] = len(t.Partitions)
	}
	configs, err := c.configs(ctx, slices.Collect(maps.Keys(counts)))
	if err != nil {
		return v, fmt.Errorf("its configs: %w", err)
	}
	var start, stable, end map[string][]int64
	start, err = c.offsets(ctx, counts, earliest, 0)
	if err == nil {
		stable, err = c.offsets(ctx, counts, latest, 1)
		if err == nil {
			end, err = c.offsets(ctx, counts, latest, 0)
		}
	}
	if err != nil {
		return v, fmt.Errorf("its ends: %w", err)
	}
	for name, t := range metadata {
		partitions := make([]partitionView, len(t.Partitions))
		for _, m := range t.Partitions {
			i := m.Partition
			p := partitionView{epoch: m.LeaderEpoch, start: start[name][i], stable: stable[name][i], end: end[name][i]}
			if !hides(b.records, name) {
				p.records, err = c.read(ctx, name, t.TopicID, i, &p)
			}
			if err != nil {
				return v, fmt.Errorf("the records of %s-%d: %w", name, i, err)
			}
			partitions[i] = p
		}
		v.topics[name] = topicView{t.TopicID, configs[name], partitions}
	}
	if err := c.committed(ctx, v, b.group); err != nil {
		return v, fmt.Errorf("its groups: %w", err)
	}
	return v, nil
}

func (c *client) configs(ctx context.Context, topics []string) (map[string]map[string]config, error) {
	if len(topics) == 0 {
		return map[string]map[string]config{}, nil
	}
	req := kmsg.NewPtrDescribeConfigsRequest()
	for _, t := range topics {
		req.Resources = append(req.Resources, kmsg.DescribeConfigsRequestResource{
			ResourceType: kmsg.ConfigResourceTypeTopic,
			ResourceName: t,
		})
	}
	resp, err := ask(ctx, c, req, 4, func(r *kmsg.DescribeConfigsResponse) []int16 {
		return codesOf(r.Resources, func(r kmsg.DescribeConfigsResponseResource) int16 { return r.ErrorCode })
	})
	if err != nil {
		return nil, err
	}
	all := map[string]map[string]config{}
	for _, r := range resp.Resources {
		all[r.ResourceName] = map[string]config{}
		for _, c := range r.Configs {
			if c.Value != nil {
				all[r.ResourceName][c.Name] = config{*c.Value, c.Source == kmsg.ConfigSourceDynamicTopicConfig}
			}
		}
	}
	return all, nil
}

// offsets asks ListOffsets about topics with certain numbers of partitions.
func (c *client) offsets(ctx context.Context, counts map[string]int, timestamp int64, isolation int8) (map[string][]int64, error) {
	req, all := kmsg.NewPtrListOffsetsRequest(), map[string][]int64{}
	req.ReplicaID, req.IsolationLevel = -1, isolation
	for name, n := range counts {
		t := kmsg.ListOffsetsRequestTopic{Topic: name}
		for p := range int32(n) {
			t.Partitions = append(t.Partitions, kmsg.ListOffsetsRequestTopicPartition{
				Partition:          p,
				CurrentLeaderEpoch: -1,
				Timestamp:          timestamp,
			})
		}
		req.Topics, all[name] = append(req.Topics, t), make([]int64, n)
	}
	if len(counts) == 0 {
		return all, nil
	}
	_, err := ask(ctx, c, req, 7, func(r *kmsg.ListOffsetsResponse) (codes []int16) {
		for _, t := range r.Topics {
			for _, p := range t.Partitions {
				codes, all[t.Topic][p.Partition] = append(codes, p.ErrorCode), p.Offset
			}
		}
		return codes
	})
	return all, err
}

// fetchLimit varies a partition's limit with the offset. A history's logs are short, so only a small limit is ever reached.
// That of the whole request stays large, because kfake names no aborted transactions in an answer that it cuts short.
func fetchLimit(offset int64) int32 { return [...]int32{400, 1 << 20}[offset%2] }

// read returns the records that a read_committed consumer gets, and notes their batches in p. Each transaction of a
// history is a single batch.
func (c *client) read(ctx context.Context, topic string, id [16]byte, partition int32, p *partitionView) (all []oracle.Rec, _ error) {
	for next, lastEpoch := p.start, int32(-1); next < p.stable; {
		from := kmsg.NewFetchRequestTopicPartition()
		from.Partition, from.FetchOffset, from.CurrentLeaderEpoch, from.PartitionMaxBytes = partition, next, p.epoch, fetchLimit(next)
		from.LastFetchedEpoch = lastEpoch
		req := kmsg.NewPtrFetchRequest()
		req.ReplicaID = -1
		req.SessionEpoch = -1
		req.IsolationLevel = 1
		req.MaxWaitMillis = 500
		req.MinBytes = 1
		req.MaxBytes = 1 << 20
		req.Topics = []kmsg.FetchRequestTopic{{Topic: topic, TopicID: id, Partitions: []kmsg.FetchRequestTopicPartition{from}}}
		resp, err := ask(ctx, c, req, 13, func(r *kmsg.FetchResponse) []int16 {
			if r.ErrorCode != 0 {
				return []int16{r.ErrorCode}
			}
			// Only newer metadata helps a reader that is fenced.
			return slices.DeleteFunc([]int16{r.Topics[0].Partitions[0].ErrorCode}, func(code int16) bool {
				return code == kerr.FencedLeaderEpoch.Code
			})
		})
		if err != nil {
			return nil, err
		}
		answer := resp.Topics[0].Partitions[0]
		if answer.ErrorCode != 0 {
			return nil, kerr.FencedLeaderEpoch
		}
		if answer.DivergingEpoch.EndOffset >= 0 {
			return nil, fmt.Errorf("a reader at offset %d is told of a truncation to %d", next, answer.DivergingEpoch.EndOffset)
		}
		if err := oracle.WithinLimits(req, resp); err != nil {
			return nil, plot.Final(fmt.Errorf("at offset %d: %w", next, err))
		}
		batches, err := oracle.ParseBatches(answer.RecordBatches)
		if err != nil {
			return nil, err
		}
		if len(batches) == 0 {
			return all, nil // the comparison tells whether records are missing
		}
		p.batches = append(p.batches, batches...)
		for _, b := range batches {
			aborted := slices.ContainsFunc(answer.AbortedTransactions, func(a kmsg.FetchResponseTopicPartitionAbortedTransaction) bool {
				return b.Transactional() && a.ProducerID == b.ProducerID && a.FirstOffset <= b.Base
			})
			if !b.Control() && !aborted {
				recs, err := b.Recs(partition)
				if err != nil {
					return nil, err
				}
				all = append(all, slices.DeleteFunc(recs, func(r oracle.Rec) bool { return r.Offset < next })...)
			}
			next, lastEpoch = max(next, b.Next()), b.Epoch
		}
		if err := ctx.Err(); err != nil {
			return nil, err
		}
	}
	return all, nil
}

// committed adds the groups' offsets.
func (c *client) committed(ctx context.Context, v view, hidden func(string) bool) error {
	listed, err := ask(ctx, c, kmsg.NewPtrListGroupsRequest(), 4, func(r *kmsg.ListGroupsResponse) []int16 { return []int16{r.ErrorCode} })
	if err != nil {
		return err
	}
	for _, g := range listed.Groups {
		if internal(g.Group) || hides(hidden, g.Group) {
			continue
		}
		if isShare(g.Group) {
			if err := c.shareStarts(ctx, g.Group, v); err != nil {
				return err
			}
			continue
		}
		resp, err := ask(ctx, c, &kmsg.OffsetFetchRequest{Group: g.Group}, 7, func(r *kmsg.OffsetFetchResponse) []int16 {
			return []int16{r.ErrorCode}
		})
		if err != nil {
			return err
		}
		for _, t := range resp.Topics {
			for _, p := range t.Partitions {
				if p.Offset >= 0 {
					v.offsets[groupKey{g.Group, t.Topic, p.Partition}] = p.Offset
				}
			}
		}
	}
	return nil
}
