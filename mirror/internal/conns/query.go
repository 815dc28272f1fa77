package conns

import (
	"context"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kconn"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// Special timestamps of ListOffsets.
const (
	Latest   = -1
	Earliest = -2
)

// ListOffset asks a partition's leader for its log start ([Earliest]) or its high watermark ([Latest]). cur is the
// expected leader epoch, or -1 for any.
func ListOffset(ctx context.Context, c Broker, topic string, p, cur int32, ts int64) (int64, error) {
	return listOffsetAs(ctx, c, topic, p, cur, ts, 0)
}

// StableOffset asks for the last stable offset. A new leader answers only when its high watermark has reached the start
// of its epoch (KIP-207), so a transaction that had ended never looks open again.
func StableOffset(ctx context.Context, c Broker, topic string, p, cur int32) (int64, error) {
	return listOffsetAs(ctx, c, topic, p, cur, Latest, 1)
}

func listOffsetAs(ctx context.Context, c Broker, topic string, p, cur int32, ts int64, isolation int8) (int64, error) {
	v, err := c.Version(int16(kmsg.ListOffsets), 1+int16(isolation), 7)
	if err != nil {
		return 0, err
	}
	rp := kmsg.NewListOffsetsRequestTopicPartition()
	rp.Partition, rp.CurrentLeaderEpoch, rp.Timestamp = p, cur, ts
	rt := kmsg.NewListOffsetsRequestTopic()
	rt.Topic, rt.Partitions = topic, append(rt.Partitions, rp)
	req := kmsg.NewPtrListOffsetsRequest()
	req.Version, req.ReplicaID, req.IsolationLevel, req.Topics = v, -1, isolation, append(req.Topics, rt)
	r, err := c.Request(ctx, req)
	if err != nil {
		return 0, err
	}
	for _, t := range r.(*kmsg.ListOffsetsResponse).Topics {
		for _, a := range t.Partitions {
			if t.Topic == topic && a.Partition == p {
				if err := kerr.ErrorForCode(a.ErrorCode); err != nil {
					return 0, fmt.Errorf("ListOffsets: %w", err)
				}
				return a.Offset, nil
			}
		}
	}
	return 0, fmt.Errorf("%w: ListOffsets answer without the partition", kconn.ErrNonsense)
}

// EndOfEpoch asks OffsetForLeaderEpoch. It returns the leader's newest epoch at or below epoch, and the offset at which
// that one ends.
func EndOfEpoch(ctx context.Context, c Broker, topic string, p, cur, epoch int32) (int32, int64, error) {
	v, err := c.Version(int16(kmsg.OffsetForLeaderEpoch), 2, 4)
	if err != nil {
		return 0, 0, err
	}
	rp := kmsg.NewOffsetForLeaderEpochRequestTopicPartition()
	rp.Partition, rp.CurrentLeaderEpoch, rp.LeaderEpoch = p, cur, epoch
	rt := kmsg.NewOffsetForLeaderEpochRequestTopic()
	rt.Topic, rt.Partitions = topic, append(rt.Partitions, rp)
	req := kmsg.NewPtrOffsetForLeaderEpochRequest()
	req.Version, req.ReplicaID, req.Topics = v, -1, append(req.Topics, rt)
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
	return 0, 0, fmt.Errorf("%w: OffsetForLeaderEpoch answer without the partition", kconn.ErrNonsense)
}

// Target names a partition and the leader epoch that its broker must have.
type Target struct {
	Topic     string
	TopicID   [16]byte // zero if the cluster has no topic ids
	Partition int32
	Epoch     int32
}

// FetchOnce sends one Fetch for one partition, without waiting for new records.
func FetchOnce(ctx context.Context, c Broker, t Target, from int64, most int32, isolation int8) (*kmsg.FetchResponseTopicPartition, error) {
	hi := protocol.MaxVersion(protocol.KeyFetch)
	if t.TopicID == [16]byte{} {
		hi = 12
	}
	v, err := c.Version(int16(kmsg.Fetch), 4, hi)
	if err != nil {
		return nil, err
	}
	rp := kmsg.NewFetchRequestTopicPartition()
	rp.Partition, rp.CurrentLeaderEpoch, rp.FetchOffset, rp.PartitionMaxBytes = t.Partition, t.Epoch, from, most
	rt := kmsg.NewFetchRequestTopic()
	rt.Topic, rt.TopicID, rt.Partitions = t.Topic, t.TopicID, append(rt.Partitions, rp)
	req := kmsg.NewPtrFetchRequest()
	req.Version, req.ReplicaID, req.MinBytes, req.MaxBytes, req.IsolationLevel = v, -1, 1, most, isolation
	req.SessionID, req.SessionEpoch = 0, -1
	req.Topics = append(req.Topics, rt)
	return kconn.FetchOne(ctx, c, req)
}

// ReadBatches calls f in order for each whole batch in [from, to), read with READ_UNCOMMITTED. The first batch may
// begin below from. It ends early at the high watermark, or when f returns an error.
func ReadBatches(ctx context.Context, c Broker, t Target, from, to int64, f func(protocol.Batch) error) error {
	for from < to {
		most := int32(1 << 20)
		if to-from == 1 {
			most = 1 // the broker then returns only the batch that holds the offset
		}
		a, err := FetchOnce(ctx, c, t, from, most, 0)
		if err != nil {
			return err
		}
		at := from
		for rest := a.RecordBatches; len(rest) > 0; {
			var b protocol.Batch
			if b, rest, err = protocol.NextBatch(rest); err != nil {
				break // the partial batch behind the last whole one
			}
			if b.BaseOffset() >= to {
				return nil
			}
			if b.NextOffset() <= from {
				continue
			}
			if err := f(b); err != nil {
				return err
			}
			at = b.NextOffset()
		}
		if at == from {
			return nil
		}
		from = at
	}
	return nil
}

// DeleteRecords moves the start of a partition's log up to an offset.
func DeleteRecords(ctx context.Context, c *kconn.Conn, topic string, p int32, below int64) error {
	v, err := c.Version(int16(kmsg.DeleteRecords), 0, 2)
	if err != nil {
		return err
	}
	req := kmsg.NewPtrDeleteRecordsRequest()
	req.Version = v
	req.Topics = []kmsg.DeleteRecordsRequestTopic{{Topic: topic, Partitions: []kmsg.DeleteRecordsRequestTopicPartition{{Partition: p, Offset: below}}}}
	r, err := c.Request(ctx, req)
	if err != nil {
		return err
	}
	topics := r.(*kmsg.DeleteRecordsResponse).Topics
	if len(topics) != 1 || len(topics[0].Partitions) != 1 {
		return fmt.Errorf("%w: DeleteRecords answer without the partition", kconn.ErrNonsense)
	}
	return kerr.ErrorForCode(topics[0].Partitions[0].ErrorCode)
}
