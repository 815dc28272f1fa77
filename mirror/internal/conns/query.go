package conns

import (
	"context"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// Latest and Earliest select a log's high watermark and its start offset in [ListOffset].
const (
	Latest   = logread.HighWatermark
	Earliest = logread.Start
)

// ListOffset requests the offset that m selects, such as the high watermark, from a partition's leader. cur is the expected leader epoch,
// or -1 for any.
func ListOffset(ctx context.Context, c Broker, topic string, p, cur int32, m logread.OffsetSpec) (int64, error) {
	return logread.OffsetOf(ctx, c, m, Target{Topic: topic, Partition: p, Epoch: cur})
}

// StableOffset requests a partition's last stable offset from its leader.
func StableOffset(ctx context.Context, c Broker, topic string, p, cur int32) (int64, error) {
	return ListOffset(ctx, c, topic, p, cur, logread.Stable)
}

// EndOfEpoch sends an OffsetForLeaderEpoch request. It returns the leader's newest epoch at or below epoch, and the offset at which the
// returned epoch ends.
func EndOfEpoch(ctx context.Context, c Broker, topic string, p, cur, epoch int32) (int32, int64, error) {
	v, err := c.Version(int16(kmsg.OffsetForLeaderEpoch), 2, 4)
	if err != nil {
		return 0, 0, err
	}
	rp := kmsg.NewOffsetForLeaderEpochRequestTopicPartition()
	rp.Partition = p
	rp.CurrentLeaderEpoch = cur
	rp.LeaderEpoch = epoch
	rt := kmsg.NewOffsetForLeaderEpochRequestTopic()
	rt.Topic = topic
	rt.Partitions = append(rt.Partitions, rp)
	req := kmsg.NewPtrOffsetForLeaderEpochRequest()
	req.Version = v
	req.ReplicaID = -1
	req.Topics = append(req.Topics, rt)
	r, err := c.Request(ctx, req)
	if err != nil {
		return 0, 0, err
	}
	for _, t := range r.(*kmsg.OffsetForLeaderEpochResponse).Topics {
		for _, a := range t.Partitions {
			if t.Topic == topic && a.Partition == p {
				if err := kerr.ErrorForCode(a.ErrorCode); err != nil {
					return 0, 0, fmt.Errorf("OffsetForLeaderEpoch: %w", err)
				}
				return a.LeaderEpoch, a.EndOffset, nil
			}
		}
	}
	return 0, 0, fmt.Errorf("%w: OffsetForLeaderEpoch answer without the partition", kconn.ErrBadResponse)
}

// Target identifies the partition that a request is for, and the leader epoch that the partition's leader is expected to have.
type Target = logread.Target

// FetchOnce sends one Fetch for one partition, without waiting for new records.
func FetchOnce(ctx context.Context, c Broker, t Target, from int64, most int32, isolation int8) (*kmsg.FetchResponseTopicPartition, error) {
	return logread.Fetch(ctx, c, logread.Query{Target: t, MaxBytes: most, Committed: isolation != 0}, from)
}

// ReadBatches calls f in order for each batch in [from, to), read with READ_UNCOMMITTED, until f returns an error. The
// first batch may begin below from. It fails if the high watermark is below to.
func ReadBatches(ctx context.Context, c Broker, t Target, from, to int64, f func(protocol.Batch) error) error {
	return logread.Each(from, to, func(from int64) (logread.Chunk, error) {
		q := logread.Query{Target: t, MaxBytes: 1 << 20}
		if to-from == 1 {
			q.MaxBytes = 1 // The broker then returns only the batch that contains the offset.
		}
		return logread.Read(ctx, c, q, from, to)
	}, func(b protocol.Batch, _ bool) error { return f(b) })
}

// DeleteRecords moves the start of a partition's log up to an offset.
func DeleteRecords(ctx context.Context, c *kconn.Conn, topic string, p int32, below int64) error {
	v, err := c.Version(int16(kmsg.DeleteRecords), 0, 2)
	if err != nil {
		return err
	}
	req := kmsg.NewPtrDeleteRecordsRequest()
	req.Version = v
	req.Topics = []kmsg.DeleteRecordsRequestTopic{
		{Topic: topic, Partitions: []kmsg.DeleteRecordsRequestTopicPartition{{Partition: p, Offset: below}}},
	}
	r, err := c.Request(ctx, req)
	if err != nil {
		return err
	}
	topics := r.(*kmsg.DeleteRecordsResponse).Topics
	if len(topics) != 1 || len(topics[0].Partitions) != 1 {
		return fmt.Errorf("%w: DeleteRecords answer without the partition", kconn.ErrBadResponse)
	}
	return kerr.ErrorForCode(topics[0].Partitions[0].ErrorCode)
}
