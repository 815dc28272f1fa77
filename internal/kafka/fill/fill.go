// Package fill advances an empty partition to a chosen offset. A broker can't be told an offset, so it gets batches of
// empty records, which are deleted again at once. plan.go says how far to go, and what that costs.
//
// An overshoot can't be undone. So every process writes as the same idempotent producer, and a batch's sequence number is
// its offset. The broker then takes a batch only at the place that it was made for, whether it is a retry or comes from
// an owner that was replaced.
package fill

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"math"
	"time"

	"github.com/klauspost/compress/zstd"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ratelimit"
	"github.com/lockstep-kafka/lockstep/protocol"
)

const (
	// firstProducer and the ids above it mark filler. Neither a broker nor Lockstep gives them to a client.
	firstProducer = math.MaxInt64 - math.MaxInt16
	// perBatch is the size at which brokers take the most offsets a second.
	perBatch = 100_000
	timeout  = 30 * time.Second
)

// ErrForeign means that the log holds records that are not filler. Nothing was deleted.
var ErrForeign = errors.New("somebody else has written to the partition")

// Partition is a partition that holds nothing but filler. Its cleanup.policy must allow DeleteRecords.
type Partition struct {
	Client    *kgo.Client // reaches the brokers, not a proxy
	Topic     string
	Partition int32
	Limit     *ratelimit.Limiter // may be nil
	// Round is 0 for a new partition. A log that begins anew needs another value, which all its owners must agree on, and
	// whatever it holds is then deleted.
	Round int16
	// Timeless says that the records to come have no timestamp. Retention would give them that of the filler.
	Timeless bool
}

// leader is the partition under one leader epoch.
type leader struct {
	kmsg.Requestor
	logread.Target
}

// Clear deletes the filler that is left, and returns the log's end.
func (p Partition) Clear(ctx context.Context) (end int64, err error) {
	_, end, err = p.clear(ctx)
	return end, err
}

func (p Partition) clear(ctx context.Context) (l leader, end int64, err error) {
	if l.Requestor, l.Target, err = logread.Leader(ctx, p.Client, p.Topic, p.Partition); err != nil {
		return l, 0, err
	}
	var at [3]int64
	for i, m := range []logread.Mark{logread.Start, logread.HighWatermark, logread.LogEnd} {
		if at[i], err = logread.OffsetOf(ctx, l.Requestor, m, l.Target); err != nil {
			return l, 0, err
		}
	}
	start, end := at[0], at[1]
	if at[2] > end {
		return l, 0, fmt.Errorf("a write waits for the replicas: %w", kerr.OffsetNotAvailable)
	}
	unknown := start
	if p.Round != 0 {
		unknown = end
	}
	err = logread.Each(unknown, end, func(from int64) (logread.Chunk, error) {
		return logread.Read(ctx, l.Requestor, logread.Query{Target: l.Target, MaxBytes: 4 << 20}, from, end)
	}, func(b protocol.Batch, _ bool) error {
		if b.ProducerID() < firstProducer {
			return ErrForeign
		}
		return nil
	})
	if err == nil && start < end {
		err = l.delete(ctx, end)
	}
	return l, end, err
}

// Advance writes filler until the log ends at target, or for about the given time. It returns the end as the broker tells
// it afterwards, with no filler left below. A log that is beyond target stays so.
func (p Partition) Advance(ctx context.Context, target int64, within time.Duration) (int64, error) {
	l, at, err := p.clear(ctx)
	if err != nil || at >= target {
		return at, err
	}
	// This deletes nothing. It shows that filler can be deleted, before there is any.
	if err := l.delete(ctx, at); err != nil {
		return 0, err
	}
	turn, cancel := context.WithTimeout(ctx, within)
	defer cancel()
	var b batch
	if p.Timeless {
		b.time = -1
	}
	for most := int64(perBatch); at < target; {
		n := min(target-at, most)
		if err := b.resize(int32(n)); err != nil {
			return 0, err
		}
		raw := b.at(at, p.Round)
		if p.Limit.Wait(turn, len(raw)) != nil {
			break
		}
		switch err := l.append(ctx, raw, at); {
		case errors.Is(err, kerr.MessageTooLarge) && n > 1:
			most = n / 2
			continue
		case err != nil:
			return 0, fmt.Errorf("write filler at offset %d: %w", at, err)
		}
		if at += n; turn.Err() != nil {
			break
		}
	}
	// Each batch has landed where the one before ended, so all below is filler.
	if err := l.delete(ctx, at); err != nil {
		return 0, err
	}
	return p.Clear(ctx)
}

func (l leader) append(ctx context.Context, raw []byte, at int64) error {
	req := kmsg.NewPtrProduceRequest()
	req.Acks, req.TimeoutMillis = -1, int32(timeout.Milliseconds())
	req.Topics = []kmsg.ProduceRequestTopic{{Topic: l.Topic, TopicID: l.TopicID, Partitions: []kmsg.ProduceRequestTopicPartition{{Partition: l.Partition, Records: raw}}}}
	resp, err := req.RequestWith(ctx, l.Requestor)
	if err != nil {
		return err
	}
	if len(resp.Topics) != 1 || len(resp.Topics[0].Partitions) != 1 {
		return errors.New("the answer is not about the partition")
	}
	a := resp.Topics[0].Partitions[0]
	if err := kerr.ErrorForCode(a.ErrorCode); err != nil {
		return err
	}
	if a.BaseOffset != at {
		return fmt.Errorf("it has landed at %d, after another write", a.BaseOffset)
	}
	return nil
}

func (l leader) delete(ctx context.Context, below int64) error {
	req := kmsg.NewPtrDeleteRecordsRequest()
	req.TimeoutMillis = int32(timeout.Milliseconds())
	req.Topics = []kmsg.DeleteRecordsRequestTopic{{Topic: l.Topic, Partitions: []kmsg.DeleteRecordsRequestTopicPartition{{Partition: l.Partition, Offset: below}}}}
	resp, err := req.RequestWith(ctx, l.Requestor)
	switch {
	case err != nil:
	case len(resp.Topics) != 1 || len(resp.Topics[0].Partitions) != 1:
		err = errors.New("the answer is not about the partition")
	default:
		err = kerr.ErrorForCode(resp.Topics[0].Partitions[0].ErrorCode)
	}
	if err != nil {
		return fmt.Errorf("delete filler, which needs Delete on the topic: %w", err)
	}
	return nil
}

// batch is filler whose records are compressed once.
type batch struct {
	kmsg.RecordBatch
	// time is 0 if it can be. A later one would catch look-ups by time, and this one makes the first mirrored batch begin
	// a segment of its own, so that the brokers free the filler's space.
	time int64
}

// resize gives the batch n records. They have an empty key, because a compacted topic refuses records without one.
func (b *batch) resize(n int32) error {
	if b.NumRecords == n {
		return nil
	}
	var plain, rec []byte
	for i := range n {
		rec = binary.AppendVarint(append(rec[:0], 0, 0), int64(i)) // attributes, time and offset
		rec = append(rec, 0, 1, 0)                                 // an empty key, no value and no headers
		plain = append(binary.AppendVarint(plain, int64(len(rec))), rec...)
	}
	enc, err := zstd.NewWriter(nil, zstd.WithEncoderConcurrency(1), zstd.WithWindowSize(1<<20))
	if err != nil {
		return err
	}
	b.RecordBatch = kmsg.RecordBatch{
		PartitionLeaderEpoch: -1, Magic: 2, Attributes: int16(protocol.CodecZstd), LastOffsetDelta: n - 1,
		FirstTimestamp: b.time, MaxTimestamp: b.time, NumRecords: n, Records: enc.EncodeAll(plain, nil),
	}
	return enc.Close()
}

// at returns the batch for an offset.
func (b *batch) at(offset int64, round int16) []byte {
	const lengthAt, crcAt, checked = 8, 17, 21
	b.ProducerID, b.FirstSequence = firstProducer+int64(round), int32(offset&math.MaxInt32)
	raw := b.AppendTo(nil)
	binary.BigEndian.PutUint32(raw[lengthAt:], uint32(len(raw)-lengthAt-4))
	binary.BigEndian.PutUint32(raw[crcAt:], crc32.Checksum(raw[checked:], crc32.MakeTable(crc32.Castagnoli)))
	return raw
}
