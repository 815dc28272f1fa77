package twin

import (
	"context"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// isShare reports whether a group is a share group. A snapshot stores a share group's start offsets in the same way as a consumer group's
// committed offsets.
func isShare(group string) bool { return strings.HasSuffix(group, "queue") }

func setShareStart(ctx context.Context, c *client, k offsetKey, offset int64) error {
	req := &kmsg.AlterShareGroupOffsetsRequest{GroupID: k.group, Topics: []kmsg.AlterShareGroupOffsetsRequestTopic{
		{Topic: k.topic, Partitions: []kmsg.AlterShareGroupOffsetsRequestTopicPartition{{Partition: k.partition, StartOffset: offset}}},
	}}
	_, err := request(ctx, c, req, 0, func(r *kmsg.AlterShareGroupOffsetsResponse) []int16 {
		if r.ErrorCode != 0 {
			return []int16{r.ErrorCode}
		}
		return []int16{r.Topics[0].Partitions[0].ErrorCode}
	})
	return err
}

// deleteShareStarts deletes a share group's start offsets for a whole topic, because Kafka can't delete them for a single partition.
func deleteShareStarts(ctx context.Context, c *client, k offsetKey) error {
	req := &kmsg.DeleteShareGroupOffsetsRequest{GroupID: k.group, Topics: []kmsg.DeleteShareGroupOffsetsRequestTopic{{Topic: k.topic}}}
	_, err := request(ctx, c, req, 0, func(r *kmsg.DeleteShareGroupOffsetsResponse) []int16 {
		if r.ErrorCode != 0 {
			return []int16{r.ErrorCode}
		}
		return []int16{r.Topics[0].ErrorCode}
	})
	return err
}

func (c *client) shareStarts(ctx context.Context, group string, v snapshot) error {
	req := &kmsg.DescribeShareGroupOffsetsRequest{Groups: []kmsg.DescribeShareGroupOffsetsRequestGroup{{GroupID: group}}}
	resp, err := request(ctx, c, req, 0, func(r *kmsg.DescribeShareGroupOffsetsResponse) []int16 {
		codes := []int16{r.Groups[0].ErrorCode}
		for _, t := range r.Groups[0].Topics {
			for _, p := range t.Partitions {
				codes = append(codes, p.ErrorCode)
			}
		}
		return codes
	})
	if err != nil {
		return err
	}
	for _, t := range resp.Groups[0].Topics {
		for _, p := range t.Partitions {
			if p.StartOffset >= 0 {
				v.offsets[offsetKey{group, t.Topic, p.Partition}] = p.StartOffset
			}
		}
	}
	return nil
}
