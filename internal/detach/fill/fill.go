// Package fill advances an empty partition to a chosen offset. A broker can't be told an offset, so it gets batches of
// empty records, which are deleted again at once. estimate.go says how far to go, and what that costs. trial.go finds out
// whether a cluster allows a fill, and how fast it is. replace.go says whether a log that has records may get another fill.
//
// An overshoot can't be undone. So every process writes as the same idempotent producer, and a batch's sequence number is
// its offset. The broker then takes a batch only at the place that it was made for, whether it is a retry or comes from
// an owner that was replaced. But a broker forgets a producer with such old timestamps at its next check, within ten
// minutes. So a batch is also sent only right after the leader has shown that the log ends at its place.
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

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/ratelimit"
	"github.com/lockstep-kafka/lockstep/protocol"
)

const (
	// firstProducer and the ids above it mark filler. Neither a broker nor Lockstep gives them to a client.
	firstProducer = math.MaxInt64 - math.MaxInt16
	// perBatch is the size at which brokers take the most offsets a second.
	perBatch = 100_000
	timeout  = 30 * time.Second
	// fresh is how long a log's end counts as known. A take-over lasts longer.
	fresh = 3 * time.Second
	// followers is how long the last deletion waits for the other replicas.
	followers = 2 * time.Second
	// sealTime lies further from 0 and from today than any segment.ms in use: it is in 1990.
	sealTime = 20 * 365 * 24 * 3600 * 1000
)

// ErrForeign means that the log holds records that are not filler. Nothing was deleted.
var ErrForeign = errors.New("somebody else has written to the partition")

// Partition is a partition that holds nothing but filler. Its cleanup.policy must allow DeleteRecords.
type Partition struct {
	Client    *kgo.Client // reaches the brokers, not a proxy
	Topic     string
	Partition int32
	Limit     *ratelimit.Limiter // may be nil
	// Round is 0 for a new partition. A log that begins anew needs another value, which all its owners must agree on.
	Round int16
	// Discard is the offset below which all records are deleted, whether they are filler or not.
	Discard int64
	// Timeless says that the records to come have no timestamp. Retention would give them that of the filler.
	Timeless bool
	// Seal says that no record may come for long. Brokers never free a log's last segment for DeleteRecords, so the last
	// record of the filler then gets a timestamp that begins a segment.
	Seal bool
}

// leader is the partition under one leader epoch.
type leader struct {
	kmsg.Requestor
	logread.Target
	start, end int64
	asked      time.Time // when the request that told the end was made
}

// stale reports whether another owner may have written since the end was told. The monotonic clock stands still while a
// machine is suspended, so the wall clock counts too.
func (l leader) stale() bool { return max(time.Since(l.asked), time.Since(l.asked.Round(0))) > fresh }

// look asks where the log begins and ends.
func (p Partition) look(ctx context.Context) (l leader, err error) {
	l.Requestor, l.Target, err = ask.Leader(ctx, p.Client, p.Topic, p.Partition)
	if err != nil {
		return l, err
	}
	l.start, err = logread.OffsetOf(ctx, l.Requestor, logread.Start, l.Target)
	if err != nil {
		return l, err
	}
	l.asked = time.Now()
	l.end, err = logread.OffsetOf(ctx, l.Requestor, logread.HighWatermark, l.Target)
	return l, err
}

// Is reports whether a batch is filler.
func Is(b protocol.Batch) bool { return b.ProducerID() >= firstProducer }

// fillerEnd returns where the filler ends that begins at an offset.
func (l leader) fillerEnd(ctx context.Context, from int64) (int64, error) {
	end := l.end
	err := logread.Each(from, l.end, func(at int64) (logread.Chunk, error) {
		return logread.Read(ctx, l.Requestor, logread.Query{Target: l.Target, MaxBytes: 1 << 20}, at, l.end)
	}, func(b protocol.Batch, _ bool) error {
		if !Is(b) {
			end = max(from, b.BaseOffset())
			return ErrForeign
		}
		return nil
	})
	return end, err
}

// Clear deletes the filler that is left, and returns the log's end.
func (p Partition) Clear(ctx context.Context) (end int64, err error) {
	l, err := p.clear(ctx)
	return l.end, err
}

func (p Partition) clear(ctx context.Context) (leader, error) {
	l, err := p.look(ctx)
	if err != nil {
		return l, err
	}
	switch written, err := logread.OffsetOf(ctx, l.Requestor, logread.LogEnd, l.Target); {
	case err != nil:
		return l, err
	case written > l.end:
		return l, fmt.Errorf("a write waits for the replicas: %w", kerr.OffsetNotAvailable)
	}
	_, err = l.fillerEnd(ctx, max(l.start, p.Discard))
	if err == nil && l.start < l.end {
		err = l.delete(ctx, l.end, followers)
	}
	return l, err
}

// Sweep deletes the filler in front of a log's records, and returns the log's start. Brokers store their log starts only
// once a minute, so a crash can bring filler back.
func (p Partition) Sweep(ctx context.Context) (start int64, _ error) {
	l, err := p.look(ctx)
	if err != nil {
		return 0, err
	}
	start, err = l.fillerEnd(ctx, l.start)
	if err != nil && !errors.Is(err, ErrForeign) {
		return 0, err
	}
	if start <= l.start {
		return l.start, nil
	}
	return start, l.delete(ctx, start, followers)
}

// Advance writes filler until the log ends at target, or for about the given time. It returns the end as the broker tells
// it afterwards, with no filler left below. A log that is beyond target stays so.
func (p Partition) Advance(ctx context.Context, target int64, within time.Duration) (int64, error) {
	l, err := p.clear(ctx)
	if err != nil || l.end >= target {
		return l.end, err
	}
	// This deletes nothing. It shows that filler can be deleted, before there is any.
	if err := l.delete(ctx, l.end, 0); err != nil {
		return 0, err
	}
	turn, cancel := context.WithTimeout(ctx, within)
	defer cancel()
	var b batch
	for most := int64(perBatch); l.end < target; {
		n, timestamp := p.next(target-l.end, most)
		if err := b.build(int32(n), timestamp); err != nil {
			return 0, err
		}
		raw := b.at(l.end, p.Round)
		if p.Limit.Wait(turn, len(raw)) != nil || l.stale() {
			break
		}
		sent := time.Now()
		switch err := l.append(ctx, raw, l.end); {
		case errors.Is(err, kerr.MessageTooLarge) && n > 1:
			most = n / 2
			continue
		case err != nil:
			return 0, fmt.Errorf("write filler at offset %d: %w", l.end, err)
		}
		l.end += n
		l.asked = sent
		if turn.Err() != nil {
			break
		}
	}
	var wait time.Duration // followers hear of a deletion only with their next fetch, which would slow each turn down
	if l.end == target {
		wait = followers
	}
	// Each batch has landed where the one before ended, so all below is filler.
	if err := l.delete(ctx, l.end, wait); err != nil {
		return 0, err
	}
	return p.Clear(ctx)
}

// next returns the size and the timestamp of the next batch. The timestamp is 0 if it can be. Deleted records with a later
// one hide the others from look-ups by time, until their segment is gone. And 0 makes the first mirrored batch begin a
// segment, so that the brokers free the filler's space.
func (p Partition) next(left, most int64) (n, timestamp int64) {
	switch {
	case p.Timeless:
		return min(left, most), -1
	case !p.Seal:
		return min(left, most), 0
	case left > 1:
		return min(left-1, most), 0
	}
	return 1, sealTime
}

func (l leader) append(ctx context.Context, raw []byte, at int64) error {
	req := kmsg.NewPtrProduceRequest()
	req.Acks = -1
	req.TimeoutMillis = int32(timeout.Milliseconds())
	req.Topics = []kmsg.ProduceRequestTopic{
		{Topic: l.Topic, TopicID: l.TopicID, Partitions: []kmsg.ProduceRequestTopicPartition{{Partition: l.Partition, Records: raw}}},
	}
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

// delete moves the leader's log start. The leader also waits for every replica on a live broker, even for one that is stuck
// outside of the ISR. So it is enough if the leader has done it when the wait is over.
func (l leader) delete(ctx context.Context, below int64, wait time.Duration) error {
	req := kmsg.NewPtrDeleteRecordsRequest()
	req.TimeoutMillis = int32(wait.Milliseconds())
	req.Topics = []kmsg.DeleteRecordsRequestTopic{
		{Topic: l.Topic, Partitions: []kmsg.DeleteRecordsRequestTopicPartition{{Partition: l.Partition, Offset: below}}},
	}
	resp, err := req.RequestWith(ctx, l.Requestor)
	switch {
	case err != nil:
	case len(resp.Topics) != 1 || len(resp.Topics[0].Partitions) != 1:
		err = errors.New("the answer is not about the partition")
	default:
		err = kerr.ErrorForCode(resp.Topics[0].Partitions[0].ErrorCode)
	}
	if errors.Is(err, kerr.RequestTimedOut) {
		if start, failure := logread.OffsetOf(ctx, l.Requestor, logread.Start, l.Target); failure == nil && start >= below {
			return nil
		}
	}
	switch {
	case errors.Is(err, kerr.TopicAuthorizationFailed):
		return fmt.Errorf("delete filler, which needs Delete on the topic: %w", err)
	case err != nil:
		return fmt.Errorf("delete filler: %w", err)
	}
	return nil
}

// batch is filler whose records are compressed once.
type batch struct{ kmsg.RecordBatch }

// build gives the batch n records. They have an empty key, because a compacted topic refuses records without one.
func (b *batch) build(n int32, timestamp int64) error {
	b.FirstTimestamp = timestamp
	b.MaxTimestamp = timestamp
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
		FirstTimestamp: timestamp, MaxTimestamp: timestamp, NumRecords: n, Records: enc.EncodeAll(plain, nil),
	}
	return enc.Close()
}

// at returns the batch for an offset.
func (b *batch) at(offset int64, round int16) []byte {
	const lengthAt, crcAt, checked = 8, 17, 21
	b.ProducerID = firstProducer + int64(round)
	b.FirstSequence = int32(offset & math.MaxInt32)
	raw := b.AppendTo(nil)
	binary.BigEndian.PutUint32(raw[lengthAt:], uint32(len(raw)-lengthAt-4))
	binary.BigEndian.PutUint32(raw[crcAt:], crc32.Checksum(raw[checked:], crc32.MakeTable(crc32.Castagnoli)))
	return raw
}
