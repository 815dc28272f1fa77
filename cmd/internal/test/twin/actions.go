package twin

import (
	"context"
	"errors"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// action is one operation of a Kafka client or an administrator, such as writing records or creating a topic. The test performs each action
// through Lockstep and on a plain cluster, and compares the results. An action returns when its effect is visible on the cluster.
type action func(context.Context, *client) error

const (
	brokerTimeoutMillis = 30_000
	// oddGroup is the word that histories use for a group whose real name is hard to match, to print and to quote.
	oddGroup = "odd"
)

func groupName(word string) string {
	if word == oddGroup {
		return "it's an\nodd one"
	}
	return word
}

var errNoEffect = errors.New("it was accepted, but has no effect")

// awaitPartitions waits until a topic has at least n partitions for which ListOffsets succeeds. For n = 0, it waits until the topic is
// gone. The wait is needed because a real broker learns of a change a moment after the controller has confirmed it.
func (c *client) awaitPartitions(ctx context.Context, topic string, n int) error {
	return poll(ctx, func() error {
		all, err := c.topics(ctx)
		switch have := len(all[topic].Partitions); {
		case err != nil:
			return err
		case have < n:
			return errNoEffect // The Metadata response doesn't list the new partitions yet.
		case n == 0 && have > 0:
			return errNoEffect // The Metadata response still lists the deleted topic.
		case n > 0:
			_, err = c.offsets(ctx, map[string]int{topic: n}, latest, 0)
		}
		return err
	})
}

func createTopic(topic string, partitions int) action {
	return func(ctx context.Context, c *client) error {
		req := &kmsg.CreateTopicsRequest{TimeoutMillis: brokerTimeoutMillis, Topics: []kmsg.CreateTopicsRequestTopic{
			{Topic: topic, NumPartitions: int32(partitions), ReplicationFactor: 1},
		}}
		if _, err := request(ctx, c, req, 7, func(r *kmsg.CreateTopicsResponse) []int16 { return []int16{r.Topics[0].ErrorCode} }); err != nil {
			return err
		}
		return c.awaitPartitions(ctx, topic, partitions)
	}
}

func deleteTopic(topic string) action {
	return func(ctx context.Context, c *client) error {
		req := &kmsg.DeleteTopicsRequest{
			TimeoutMillis: brokerTimeoutMillis,
			TopicNames:    []string{topic},
			Topics:        []kmsg.DeleteTopicsRequestTopic{{Topic: &topic}},
		}
		if _, err := request(ctx, c, req, 6, func(r *kmsg.DeleteTopicsResponse) []int16 { return []int16{r.Topics[0].ErrorCode} }); err != nil {
			return err
		}
		return c.awaitPartitions(ctx, topic, 0)
	}
}

func growTopic(topic string) action {
	return func(ctx context.Context, c *client) error {
		t, err := c.topic(ctx, topic, 0)
		if err != nil {
			return err
		}
		n := len(t.Partitions) + 1
		req := &kmsg.CreatePartitionsRequest{
			TimeoutMillis: brokerTimeoutMillis,
			Topics:        []kmsg.CreatePartitionsRequestTopic{{Topic: topic, Count: int32(n)}},
		}
		if _, err := request(ctx, c, req, 3, func(r *kmsg.CreatePartitionsResponse) []int16 { return []int16{r.Topics[0].ErrorCode} }); err != nil {
			return err
		}
		return c.awaitPartitions(ctx, topic, n)
	}
}

// setConfig returns an action that sets a topic config, given as key=value. If the value is empty, the action removes the key.
func setConfig(topic, setting string) action {
	key, value, _ := strings.Cut(setting, "=")
	change := kmsg.IncrementalAlterConfigsRequestResourceConfig{Name: key, Op: kmsg.IncrementalAlterConfigOpSet, Value: &value}
	if value == "" {
		change.Op, change.Value = kmsg.IncrementalAlterConfigOpDelete, nil
	}
	return func(ctx context.Context, c *client) error {
		req := &kmsg.IncrementalAlterConfigsRequest{Resources: []kmsg.IncrementalAlterConfigsRequestResource{
			{
				ResourceType: kmsg.ConfigResourceTypeTopic,
				ResourceName: topic,
				Configs:      []kmsg.IncrementalAlterConfigsRequestResourceConfig{change},
			},
		}}
		if _, err := request(ctx, c, req, 1, func(r *kmsg.IncrementalAlterConfigsResponse) []int16 { return []int16{r.Resources[0].ErrorCode} }); err != nil {
			return err
		}
		return poll(ctx, func() error {
			configs, err := c.configs(ctx, []string{topic})
			switch got := configs[topic][key]; {
			case err != nil:
				return err
			case got.setOnTopic != (value != ""):
				return errNoEffect // The topic doesn't have the new key yet, or still has the removed key.
			case got.setOnTopic && got.value != value:
				return errNoEffect // The key still has its former value.
			}
			return nil
		})
	}
}

func deleteRecords(topic string, partition int32, before int64) action {
	return func(ctx context.Context, c *client) error {
		req := &kmsg.DeleteRecordsRequest{TimeoutMillis: brokerTimeoutMillis, Topics: []kmsg.DeleteRecordsRequestTopic{
			{Topic: topic, Partitions: []kmsg.DeleteRecordsRequestTopicPartition{{Partition: partition, Offset: before}}},
		}}
		resp, err := request(ctx, c, req, 2, func(r *kmsg.DeleteRecordsResponse) []int16 {
			return []int16{r.Topics[0].Partitions[0].ErrorCode}
		})
		if err != nil {
			return err
		}
		return expect("low watermark", resp.Topics[0].Partitions[0].LowWatermark, before)
	}
}

// commitOffset returns an action that commits a group's offset. With asConsumer, the commit carries the leader epoch of the last batch
// before the offset, as a consumer's commit does. Otherwise the commit has no leader epoch, like an admin tool's.
func commitOffset(k offsetKey, offset int64, asConsumer bool) action {
	return func(ctx context.Context, c *client) error {
		p := kmsg.NewOffsetCommitRequestTopicPartition()
		p.Partition, p.Offset = k.partition, offset
		if _, err := c.topic(ctx, k.topic, k.partition); err != nil {
			return err
		}
		if isShare(k.group) {
			return setShareStart(ctx, c, k, offset)
		}
		if asConsumer {
			v, err := c.takeSnapshotWithout(ctx, snapshotFilter{topic: func(name string) bool { return name != k.topic }})
			if err != nil {
				return err
			}
			for _, b := range v.partition(k.topic, k.partition).batches {
				if b.Base < offset && offset <= b.Next() {
					p.LeaderEpoch = b.Epoch
				}
			}
		}
		req := kmsg.NewPtrOffsetCommitRequest()
		req.Group = k.group
		req.Topics = []kmsg.OffsetCommitRequestTopic{{Topic: k.topic, Partitions: []kmsg.OffsetCommitRequestTopicPartition{p}}}
		_, err := request(ctx, c, req, 8, func(r *kmsg.OffsetCommitResponse) []int16 {
			return []int16{r.Topics[0].Partitions[0].ErrorCode}
		})
		return err
	}
}

func deleteGroup(group string) action {
	return func(ctx context.Context, c *client) error {
		_, err := request(ctx, c, &kmsg.DeleteGroupsRequest{Groups: []string{group}}, 2, func(r *kmsg.DeleteGroupsResponse) []int16 {
			return []int16{r.Groups[0].ErrorCode}
		})
		return err
	}
}

func deleteOffset(k offsetKey) action {
	return func(ctx context.Context, c *client) error {
		if isShare(k.group) {
			return deleteShareStarts(ctx, c, k)
		}
		req := &kmsg.OffsetDeleteRequest{Group: k.group, Topics: []kmsg.OffsetDeleteRequestTopic{
			{Topic: k.topic, Partitions: []kmsg.OffsetDeleteRequestTopicPartition{{Partition: k.partition}}},
		}}
		_, err := request(ctx, c, req, 0, func(r *kmsg.OffsetDeleteResponse) []int16 {
			if r.ErrorCode != 0 {
				return []int16{r.ErrorCode}
			}
			return []int16{r.Topics[0].Partitions[0].ErrorCode}
		})
		return err
	}
}
