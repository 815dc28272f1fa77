package groups

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/problem"
)

var errNoShareAPI = errors.New("the coordinator doesn't offer share groups' offsets (AlterShareGroupOffsets, Kafka 4.1 and later)")

// fetchShareOffsets is like fetchOffsets, but fetches the start offsets of share groups. It returns no leader epochs, because a share
// group's epoch says nothing about records.
//
// The broker's stored start offset can be too low for a group without lag. If done is not nil, it must return an offset that the partition
// had reached before this call. The start offset of a group without lag is then raised to that offset.
func (c *groupClient) fetchShareOffsets(
	ctx context.Context,
	groups []string,
	done func(topic string, p int32) int64,
	take func(string, []kmsg.OffsetFetchResponseGroupTopic, error),
) {
	deliver := func(group string, ts []kmsg.OffsetFetchResponseGroupTopic, err error) {
		switch {
		case errors.Is(err, kerr.GroupIDNotFound): // the group has no offsets
			ts, err = nil, nil
		case err != nil:
			c.forgetCoordinator(group, err)
		}
		take(group, ts, err)
	}
	at, failed := c.findCoordinators(ctx, groups)
	for g, err := range failed {
		deliver(g, nil, err)
	}
	for broker, list := range at {
		for ; len(list) > 0; list = list[min(groupsPerFetch, len(list)):] {
			chunk := list[:min(groupsPerFetch, len(list))]
			got, err := c.describeShares(ctx, broker, chunk)
			for _, name := range chunk {
				g, ok := got[name]
				switch {
				case err != nil:
					deliver(name, nil, err)
				case !ok:
					deliver(name, nil, fmt.Errorf("DescribeShareGroupOffsets answer of broker %d is without the group: %w",
						broker, kerr.CoordinatorNotAvailable))
				default:
					deliver(name, shareTopics(g, done), withMessage(g.ErrorCode, g.ErrorMessage))
				}
			}
		}
	}
}

func (c *groupClient) describeShares(
	ctx context.Context,
	broker int32,
	groups []string,
) (map[string]*kmsg.DescribeShareGroupOffsetsResponseGroup, error) {
	if can, err := c.supportedAPIs(ctx, broker); err != nil {
		return nil, err
	} else if !can.share {
		return nil, errNoShareAPI
	}
	req := kmsg.NewPtrDescribeShareGroupOffsetsRequest()
	for _, g := range groups {
		rg := kmsg.NewDescribeShareGroupOffsetsRequestGroup()
		rg.GroupID = g // Without a list of topics, the request covers all topics.
		req.Groups = append(req.Groups, rg)
	}
	r, err := c.cl.Broker(int(broker)).RetriableRequest(ctx, req)
	if err != nil {
		return nil, err
	}
	resp := r.(*kmsg.DescribeShareGroupOffsetsResponse)
	out := make(map[string]*kmsg.DescribeShareGroupOffsetsResponseGroup, len(resp.Groups))
	for i := range resp.Groups {
		out[resp.Groups[i].GroupID] = &resp.Groups[i]
	}
	return out, nil
}

func shareTopics(g *kmsg.DescribeShareGroupOffsetsResponseGroup, done func(string, int32) int64) (ts []kmsg.OffsetFetchResponseGroupTopic) {
	for i := range g.Topics {
		t := kmsg.OffsetFetchResponseGroupTopic{Topic: g.Topics[i].Topic}
		for _, p := range g.Topics[i].Partitions {
			if done != nil && p.StartOffset >= 0 && p.Lag == 0 {
				p.StartOffset = max(p.StartOffset, done(t.Topic, p.Partition))
			}
			t.Partitions = append(t.Partitions, kmsg.OffsetFetchResponseGroupTopicPartition{
				Partition: p.Partition, Offset: p.StartOffset, LeaderEpoch: -1, ErrorCode: p.ErrorCode,
			})
		}
		ts = append(ts, t)
	}
	return ts
}

// withMessage returns the error for a response's error code, with the broker's error message if there is one.
func withMessage(code int16, message *string) error {
	err := kerr.ErrorForCode(code)
	if err != nil && message != nil && *message != "" {
		return fmt.Errorf("%s: %w", problem.Quoted(*message), err)
	}
	return err
}

// alterShare sets a share group's start offsets, and returns one error or nil for each offset. Brokers allow this only while the group has
// no members. They create the group if it doesn't exist.
func (c *groupClient) alterShare(ctx context.Context, group string, list []partitionCommit) []error {
	req := kmsg.NewPtrAlterShareGroupOffsetsRequest()
	req.GroupID = group
	topics := map[string]int{}
	for i := range list {
		x := &list[i]
		ti, ok := topics[x.Topic]
		if !ok {
			ti = len(req.Topics)
			topics[x.Topic] = ti
			req.Topics = append(req.Topics, kmsg.AlterShareGroupOffsetsRequestTopic{Topic: x.Topic})
		}
		p := kmsg.NewAlterShareGroupOffsetsRequestTopicPartition()
		p.Partition = x.Partition
		p.StartOffset = x.At
		req.Topics[ti].Partitions = append(req.Topics[ti].Partitions, p)
	}
	return c.changeOffsets(ctx, group, list, func(broker int32, onResult func(string, int32, error) bool) error {
		if can, err := c.supportedAPIs(ctx, broker); err != nil {
			return err
		} else if !can.share {
			return errNoShareAPI
		}
		r, err := c.cl.Broker(int(broker)).Request(ctx, req)
		if err != nil {
			return err
		}
		resp := r.(*kmsg.AlterShareGroupOffsetsResponse)
		if err := withMessage(resp.ErrorCode, resp.ErrorMessage); err != nil {
			return err
		}
		for _, t := range resp.Topics {
			for _, p := range t.Partitions {
				onResult(t.Topic, p.Partition, withMessage(p.ErrorCode, p.ErrorMessage))
			}
		}
		return nil
	})
}
