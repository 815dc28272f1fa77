package twin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

// snapshot is everything that a client can read from a cluster at one time: the topics with their configs and records, and the groups'
// offsets. The test compares a snapshot taken through Lockstep with a snapshot of a plain cluster.
type snapshot struct {
	topics  map[string]topicSnapshot
	offsets map[offsetKey]int64
}

// topicSnapshot is what a client can read about one topic at one time: its id, its configs and the contents of its partitions. The test
// compares it between Lockstep and a plain cluster.
type topicSnapshot struct {
	id         [16]byte
	configs    map[string]configValue
	partitions []partitionSnapshot
}

// configValue is the value of one topic config as DescribeConfigs reports it, and whether the value is set on the topic or is a default.
type configValue struct {
	value      string
	setOnTopic bool // false if the value is a broker's default
}

func (c configValue) String() string {
	if c.setOnTopic {
		return c.value
	}
	return c.value + " by default"
}

// partitionSnapshot is what a client can read from one partition at one time: its leader epoch, its start, last stable and end offsets, and
// its records. The test compares it between Lockstep and a plain cluster.
type partitionSnapshot struct {
	epoch              int32
	start, stable, end int64
	records            []oracle.Rec // only the committed records
	batches            []oracle.Batch
}

// hasRecords reports whether the partition has a committed record with from <= offset < to.
func (p partitionSnapshot) hasRecords(from, to int64) bool {
	return slices.ContainsFunc(p.records, func(r oracle.Rec) bool { return from <= r.Offset && r.Offset < to })
}

// offsetKey identifies one committed offset by its group, topic and partition.
type offsetKey struct {
	group, topic string
	partition    int32
}

func (k offsetKey) String() string {
	return fmt.Sprintf("group %q in %s-%d", k.group, k.topic, k.partition)
}

func (v snapshot) has(topic string, partition int32) bool {
	return int(partition) < len(v.topics[topic].partitions)
}

// partition returns a partition's snapshot, which is empty if v doesn't have the partition.
func (v snapshot) partition(topic string, partition int32) partitionSnapshot {
	if !v.has(topic, partition) {
		return partitionSnapshot{}
	}
	return v.topics[topic].partitions[partition]
}

// values returns the values of all records in a topic.
func (v snapshot) values(topic string) (all []string) {
	for _, p := range v.topics[topic].partitions {
		for _, r := range p.records {
			all = append(all, string(r.Value))
		}
	}
	return all
}

func (v snapshot) hasGroup(group string) bool {
	for k := range v.offsets {
		if k.group == group {
			return true
		}
	}
	return false
}

// offsetKeys returns the keys of all committed offsets in the snapshots, sorted and without duplicates.
func offsetKeys(views ...snapshot) (keys []offsetKey) {
	for _, v := range views {
		keys = slices.AppendSeq(keys, maps.Keys(v.offsets))
	}
	slices.SortFunc(keys, func(a, b offsetKey) int { return cmp.Compare(a.String(), b.String()) })
	return slices.Compact(keys)
}

// These are the special timestamps with which ListOffsets requests a log's end offset and start offset.
const (
	latest   = -1
	earliest = -2
)

// snapshotFilter selects, by name, what a test client skips when it reads a cluster's contents: whole topics, only a topic's records, or
// groups. A nil function skips nothing.
type snapshotFilter struct{ topic, records, group func(name string) bool }

func excludes(f func(string) bool, name string) bool { return f != nil && f(name) }

// takeSnapshot reads all topics and groups of the cluster, except the internal ones.
func (c *client) takeSnapshot(ctx context.Context) (snapshot, error) {
	return c.takeSnapshotWithout(ctx, snapshotFilter{})
}

func (c *client) takeSnapshotWithout(ctx context.Context, b snapshotFilter) (snapshot, error) {
	v := snapshot{topics: map[string]topicSnapshot{}, offsets: map[offsetKey]int64{}}
	metadata, err := c.topics(ctx)
	if err != nil {
		return v, fmt.Errorf("its metadata: %w", err)
	}
	maps.DeleteFunc(metadata, func(name string, _ kmsg.MetadataResponseTopic) bool {
		return isInternal(name) || excludes(b.topic, name)
	})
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
		partitions := make([]partitionSnapshot, len(t.Partitions))
		for _, m := range t.Partitions {
			i := m.Partition
			p := partitionSnapshot{epoch: m.LeaderEpoch, start: start[name][i], stable: stable[name][i], end: end[name][i]}
			if !excludes(b.records, name) {
				p.records, err = c.read(ctx, name, t.TopicID, i, &p)
			}
			if err != nil {
				return v, fmt.Errorf("the records of %s-%d: %w", name, i, err)
			}
			partitions[i] = p
		}
		v.topics[name] = topicSnapshot{t.TopicID, configs[name], partitions}
	}
	if err := c.addCommitted(ctx, v, b.group); err != nil {
		return v, fmt.Errorf("its groups: %w", err)
	}
	return v, nil
}

func (c *client) configs(ctx context.Context, topics []string) (map[string]map[string]configValue, error) {
	if len(topics) == 0 {
		return map[string]map[string]configValue{}, nil
	}
	req := kmsg.NewPtrDescribeConfigsRequest()
	for _, t := range topics {
		req.Resources = append(req.Resources, kmsg.DescribeConfigsRequestResource{
			ResourceType: kmsg.ConfigResourceTypeTopic,
			ResourceName: t,
		})
	}
	resp, err := request(ctx, c, req, 4, func(r *kmsg.DescribeConfigsResponse) []int16 {
		return codesOf(r.Resources, func(r kmsg.DescribeConfigsResponseResource) int16 { return r.ErrorCode })
	})
	if err != nil {
		return nil, err
	}
	all := map[string]map[string]configValue{}
	for _, r := range resp.Resources {
		all[r.ResourceName] = map[string]configValue{}
		for _, c := range r.Configs {
			if c.Value != nil {
				all[r.ResourceName][c.Name] = configValue{*c.Value, c.Source == kmsg.ConfigSourceDynamicTopicConfig}
			}
		}
	}
	return all, nil
}

// offsets sends a ListOffsets request for all partitions of some topics. counts holds each topic's number of partitions.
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
	_, err := request(ctx, c, req, 7, func(r *kmsg.ListOffsetsResponse) (codes []int16) {
		for _, t := range r.Topics {
			for _, p := range t.Partitions {
				codes, all[t.Topic][p.Partition] = append(codes, p.ErrorCode), p.Offset
			}
		}
		return codes
	})
	return all, err
}

// fetchLimit returns a partition's byte limit for a Fetch, which is small for even offsets and large for odd ones. A history's logs are
// short, so only a small limit is ever reached. The limit of the whole request stays large, because kfake omits the aborted transactions
// from a response that reaches that limit.
func fetchLimit(offset int64) int32 { return [...]int32{400, 1 << 20}[offset%2] }

// read returns the records that a read_committed consumer gets, and stores their batches in p. It relies on each transaction of a history
// being a single batch.
func (c *client) read(ctx context.Context, topic string, id [16]byte, partition int32, p *partitionSnapshot) (all []oracle.Rec, _ error) {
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
		resp, err := request(ctx, c, req, 13, func(r *kmsg.FetchResponse) []int16 {
			if r.ErrorCode != 0 {
				return []int16{r.ErrorCode}
			}
			// Don't retry FENCED_LEADER_EPOCH, because the Fetch can only succeed with newer metadata.
			return slices.DeleteFunc([]int16{r.Topics[0].Partitions[0].ErrorCode}, func(code int16) bool {
				return code == kerr.FencedLeaderEpoch.Code
			})
		})
		if err != nil {
			return nil, err
		}
		result := resp.Topics[0].Partitions[0]
		if result.ErrorCode != 0 {
			return nil, kerr.FencedLeaderEpoch
		}
		if result.DivergingEpoch.EndOffset >= 0 {
			return nil, fmt.Errorf("a reader at offset %d is told of a truncation to %d", next, result.DivergingEpoch.EndOffset)
		}
		if err := oracle.WithinLimits(req, resp); err != nil {
			return nil, plot.Final(fmt.Errorf("at offset %d: %w", next, err))
		}
		batches, err := oracle.ParseBatches(result.RecordBatches)
		if err != nil {
			return nil, err
		}
		if len(batches) == 0 {
			return all, nil // If records are missing, the comparison reports that later.
		}
		p.batches = append(p.batches, batches...)
		for _, b := range batches {
			aborted := slices.ContainsFunc(result.AbortedTransactions, func(a kmsg.FetchResponseTopicPartitionAbortedTransaction) bool {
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

// addCommitted adds the groups' committed offsets to v, except for the excluded groups.
func (c *client) addCommitted(ctx context.Context, v snapshot, excluded func(string) bool) error {
	listed, err := request(ctx, c, kmsg.NewPtrListGroupsRequest(), 4, func(r *kmsg.ListGroupsResponse) []int16 {
		return []int16{r.ErrorCode}
	})
	if err != nil {
		return err
	}
	for _, g := range listed.Groups {
		if isInternal(g.Group) || excludes(excluded, g.Group) {
			continue
		}
		if isShare(g.Group) {
			if err := c.shareStarts(ctx, g.Group, v); err != nil {
				return err
			}
			continue
		}
		resp, err := request(ctx, c, &kmsg.OffsetFetchRequest{Group: g.Group}, 7, func(r *kmsg.OffsetFetchResponse) []int16 {
			return []int16{r.ErrorCode}
		})
		if errors.Is(err, kerr.GroupIDNotFound) {
			continue // The brokers have just removed the group, because it had no offsets left.
		}
		if err != nil {
			return err
		}
		for _, t := range resp.Topics {
			for _, p := range t.Partitions {
				if p.Offset >= 0 {
					v.offsets[offsetKey{g.Group, t.Topic, p.Partition}] = p.Offset
				}
			}
		}
	}
	return nil
}
