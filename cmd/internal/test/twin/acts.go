package twin

import (
	"context"
	"errors"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// act is what a client or an administrator does. It returns when the cluster shows the effect.
type act func(context.Context, *client) error

const (
	brokerWait = 30_000 // in milliseconds
	// oddGroup stands for a group whose name is hard to match, to print and to quote.
	oddGroup = "odd"
)

func groupName(word string) string {
	if word == oddGroup {
		return "it's an\nodd one"
	}
	return word
}

var errNoEffect = errors.New("it was accepted, but has no effect")

// shows waits until a topic has at least n partitions that answer, or for n = 0 until it is gone. A real broker learns
// of a change a moment after the controller has confirmed it.
func (c *client) shows(ctx context.Context, topic string, n int) error {
	return poll(ctx, func() error {
		all, err := c.topics(ctx)
		switch have := len(all[topic].Partitions); {
		case err != nil:
			return err
		case have < n:
			return errNoEffect // The new partitions don't show yet.
		case n == 0 && have > 0:
			return errNoEffect // The deleted topic still shows.
		case n > 0:
			_, err = c.offsets(ctx, map[string]int{topic: n}, latest, 0)
		}
		return err
	})
}

func createTopic(topic string, partitions int) act {
	return func(ctx context.Context, c *client) error {
		req := &kmsg.CreateTopicsRequest{TimeoutMillis: brokerWait, Topics: []kmsg.CreateTopicsRequestTopic{
			{Topic: topic, NumPartitions: int32(partitions), ReplicationFactor: 1},
		}}
		if _, err := ask(ctx, c, req, 7, func(r *kmsg.CreateTopicsResponse) []int16 { return []int16{r.Topics[0].ErrorCode} }); err != nil {
			return err
		}
		return c.shows(ctx, topic, partitions)
	}
}

func deleteTopic(topic string) act {
	return func(ctx context.Context, c *client) error {
		req := &kmsg.DeleteTopicsRequest{
			TimeoutMillis: brokerWait,
			TopicNames:    []string{topic},
			Topics:        []kmsg.DeleteTopicsRequestTopic{{Topic: &topic}},
		}
		if _, err := ask(ctx, c, req, 6, func(r *kmsg.DeleteTopicsResponse) []int16 { return []int16{r.Topics[0].ErrorCode} }); err != nil {
			return err
		}
		return c.shows(ctx, topic, 0)
	}
}

func growTopic(topic string) act {
	return func(ctx context.Context, c *client) error {
		t, err := c.topic(ctx, topic, 0)
		if err != nil {
			return err
		}
		n := len(t.Partitions) + 1
		req := &kmsg.CreatePartitionsRequest{
			TimeoutMillis: brokerWait,
			Topics:        []kmsg.CreatePartitionsRequestTopic{{Topic: topic, Count: int32(n)}},
		}
		if _, err := ask(ctx, c, req, 3, func(r *kmsg.CreatePartitionsResponse) []int16 { return []int16{r.Topics[0].ErrorCode} }); err != nil {
			return err
		}
		return c.shows(ctx, topic, n)
	}
}

// setConfig takes key=value, and removes the key if the value is empty.
func setConfig(topic, setting string) act {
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
		if _, err := ask(ctx, c, req, 1, func(r *kmsg.IncrementalAlterConfigsResponse) []int16 { return []int16{r.Resources[0].ErrorCode} }); err != nil {
			return err
		}
		return poll(ctx, func() error {
			configs, err := c.configs(ctx, []string{topic})
			switch got := configs[topic][key]; {
			case err != nil:
				return err
			case got.own != (value != ""):
				return errNoEffect // The topic doesn't have the key yet, or still has the one that was removed.
			case got.own && got.value != value:
				return errNoEffect // The key still has its former value.
			}
			return nil
		})
	}
}

func deleteRecords(topic string, partition int32, before int64) act {
	return func(ctx context.Context, c *client) error {
		req := &kmsg.DeleteRecordsRequest{TimeoutMillis: brokerWait, Topics: []kmsg.DeleteRecordsRequestTopic{
			{Topic: topic, Partitions: []kmsg.DeleteRecordsRequestTopicPartition{{Partition: partition, Offset: before}}},
		}}
		resp, err := ask(ctx, c, req, 2, func(r *kmsg.DeleteRecordsResponse) []int16 {
			return []int16{r.Topics[0].Partitions[0].ErrorCode}
		})
		if err != nil {
			return err
		}
		return expect("low watermark", resp.Topics[0].Partitions[0].LowWatermark, before)
	}
}

// commitOffset commits as a consumer does, with the leader epoch of the last batch that it has read, or as a tool does.
func commitOffset(k groupKey, offset int64, asConsumer bool) act {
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
			v, err := c.lookWithout(ctx, blind{topic: func(name string) bool { return name != k.topic }})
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
		_, err := ask(ctx, c, req, 8, func(r *kmsg.OffsetCommitResponse) []int16 { return []int16{r.Topics[0].Partitions[0].ErrorCode} })
		return err
	}
}

func deleteGroup(group string) act {
	return func(ctx context.Context, c *client) error {
		_, err := ask(ctx, c, &kmsg.DeleteGroupsRequest{Groups: []string{group}}, 2, func(r *kmsg.DeleteGroupsResponse) []int16 {
			return []int16{r.Groups[0].ErrorCode}
		})
		return err
	}
}

func deleteOffset(k groupKey) act {
	return func(ctx context.Context, c *client) error {
		if isShare(k.group) {
			return deleteShareStarts(ctx, c, k)
		}
		req := &kmsg.OffsetDeleteRequest{Group: k.group, Topics: []kmsg.OffsetDeleteRequestTopic{
			{Topic: k.topic, Partitions: []kmsg.OffsetDeleteRequestTopicPartition{{Partition: k.partition}}},
		}}
		_, err := ask(ctx, c, req, 0, func(r *kmsg.OffsetDeleteResponse) []int16 {
			if r.ErrorCode != 0 {
				return []int16{r.ErrorCode}
			}
			return []int16{r.Topics[0].Partitions[0].ErrorCode}
		})
		return err
	}
}
