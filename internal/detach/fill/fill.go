// Package fill advances an empty partition to a chosen offset. Kafka has no API to set a partition's offset. So the package writes batches
// of empty records, called filler, and deletes them again at once. estimate.go computes how far to fill, and what that costs. probe.go
// tests whether a cluster allows a fill, and measures its speed. replace.go decides whether a log that has records may be deleted and
// filled again.
//
// A fill that goes too far can't be undone, so there are two safeguards. First, every process writes as the same idempotent producer, and
// uses a batch's offset as its sequence number. The broker then accepts a batch only at the intended offset, even if the batch is a retry
// or comes from an instance that has been replaced.
//
// Second, a batch is sent only right after the leader has reported that the log ends at the batch's offset. This is needed because the
// broker expires the producer's state at its next check, within ten minutes. The cause is that filler has very old timestamps, which keep
// it from disturbing look-ups by time.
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
	// firstProducer is the lowest producer id that marks a batch as filler. Neither a broker nor Lockstep gives such an id to a client.
	firstProducer = math.MaxInt64 - math.MaxInt16
	// recordsPerBatch is the number of empty records in one batch. With this size, a fill advances fastest.
	recordsPerBatch = 100_000
	timeout         = 30 * time.Second
	// maxEndAge is how long the fill relies on an end offset that the leader has reported. Another instance needs longer than that to take
	// the partition over, so it can't have written to the partition in the meantime.
	maxEndAge = 3 * time.Second
	// followerWait is how long the last DeleteRecords request waits for the followers.
	followerWait = 2 * time.Second
	// rollTimestamp is a timestamp that makes the broker begin a new segment. It lies in 1990, which is further from both 0 and today than
	// any segment.ms in use.
	rollTimestamp = 20 * 365 * 24 * 3600 * 1000
)

// ErrForeign means that the log holds records that are not filler. Nothing was deleted.
var ErrForeign = errors.New("somebody else has written to the partition")

// Partition is a destination partition that is to be filled, with the settings for its fill. The partition must contain only the fill's
// empty records, and its cleanup.policy must allow DeleteRecords.
type Partition struct {
	Client    *kgo.Client // must connect to the brokers, not to a proxy
	Topic     string
	Partition int32
	Limit     *ratelimit.Limiter // may be nil
	// Round is added to the producer id with which the fill writes. It is 0 for a partition's first fill. A later fill of the same log
	// needs a new value, because the broker may still expect the earlier fill's next sequence number. All instances that work on one fill
	// must use the same value.
	Round int16
	// DiscardBelow is the offset below which all records are deleted, whether they are filler or not.
	DiscardBelow int64
	// NoTimestamp means that the records that will be mirrored have no timestamp. The filler then has none either, because retention would
	// apply the filler's timestamp to those records.
	NoTimestamp bool
	// RollSegment is set if the partition might get no records for a long time after the fill. The fill's last record then gets a timestamp
	// that makes the broker begin a new segment. That frees disk space, because DeleteRecords never frees a log's last segment.
	RollSegment bool
}

// leader is the connection to the leader of a partition that is being filled, with the log's start and end offsets. It is valid for one
// leader epoch.
type leader struct {
	kmsg.Requestor
	logread.Target
	start, end   int64
	endCheckedAt time.Time // the time of the request that returned end
}

// stale reports whether l.end is so old that another instance may have written to the partition since. It checks the wall clock too,
// because the monotonic clock stands still while a machine is suspended.
func (l leader) stale() bool {
	return max(time.Since(l.endCheckedAt), time.Since(l.endCheckedAt.Round(0))) > maxEndAge
}

// findLeader finds the partition's leader, and requests the log start offset and the high watermark from it.
func (p Partition) findLeader(ctx context.Context) (l leader, err error) {
	l.Requestor, l.Target, err = ask.Leader(ctx, p.Client, p.Topic, p.Partition)
	if err != nil {
		return l, err
	}
	l.start, err = logread.OffsetOf(ctx, l.Requestor, logread.Start, l.Target)
	if err != nil {
		return l, err
	}
	l.endCheckedAt = time.Now()
	l.end, err = logread.OffsetOf(ctx, l.Requestor, logread.HighWatermark, l.Target)
	return l, err
}

// Is reports whether a batch is filler.
func Is(b protocol.Batch) bool { return b.ProducerID() >= firstProducer }

// fillerEnd reads the fill's empty records, beginning at the offset from, and returns the offset at which they end. If other records follow
// them, it also returns ErrForeign.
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

// Clear deletes any empty records of the fill that are still in the log, and returns the log's end.
func (p Partition) Clear(ctx context.Context) (end int64, err error) {
	l, err := p.clear(ctx)
	return l.end, err
}

func (p Partition) clear(ctx context.Context) (leader, error) {
	l, err := p.findLeader(ctx)
	if err != nil {
		return l, err
	}
	switch written, err := logread.OffsetOf(ctx, l.Requestor, logread.LogEnd, l.Target); {
	case err != nil:
		return l, err
	case written > l.end:
		return l, fmt.Errorf("a write waits for the replicas: %w", kerr.OffsetNotAvailable)
	}
	_, err = l.fillerEnd(ctx, max(l.start, p.DiscardBelow))
	if err == nil && l.start < l.end {
		err = l.delete(ctx, l.end, followerWait)
	}
	return l, err
}

// DeleteLeadingFiller deletes the filler that precedes a log's records, and returns the log start offset. Brokers store their log start
// offsets only once a minute, so a crash can bring deleted filler back.
func (p Partition) DeleteLeadingFiller(ctx context.Context) (start int64, _ error) {
	l, err := p.findLeader(ctx)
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
	return start, l.delete(ctx, start, followerWait)
}

// Advance writes filler until the log ends at target, or until about the time within has passed. It then deletes the filler, and returns
// the end offset that the broker reports. If the log already ends beyond target, Advance writes nothing.
func (p Partition) Advance(ctx context.Context, target int64, within time.Duration) (int64, error) {
	l, err := p.clear(ctx)
	if err != nil || l.end >= target {
		return l.end, err
	}
	// This request deletes nothing. It checks that deleting is possible, before any filler is written.
	if err := l.delete(ctx, l.end, 0); err != nil {
		return 0, err
	}
	turn, cancel := context.WithTimeout(ctx, within)
	defer cancel()
	var b fillerBatch
	for most := int64(recordsPerBatch); l.end < target; {
		n, timestamp := p.nextBatch(target-l.end, most)
		if err := b.build(int32(n), timestamp); err != nil {
			return 0, err
		}
		raw := b.encodeAt(l.end, p.Round)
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
		l.endCheckedAt = sent
		if turn.Err() != nil {
			break
		}
	}
	// Wait for the followers only at the end of the fill. They apply a deletion only with their next fetch, so waiting every time would
	// slow the fill down.
	var wait time.Duration
	if l.end == target {
		wait = followerWait
	}
	// Each batch has landed where the previous batch ended, so everything below l.end is filler.
	if err := l.delete(ctx, l.end, wait); err != nil {
		return 0, err
	}
	return p.Clear(ctx)
}

// nextBatch returns the number of records and the timestamp for the fill's next batch.
//
// The timestamp is 0 where possible, for two reasons. First, a segment keeps its highest timestamp even after its records are deleted. A
// later timestamp could lead a look-up by time to the fill's segment, so that it misses the real records. Second, the first mirrored batch
// is then more than segment.ms newer than the fill, so the broker begins a new segment. The broker can then free the fill's disk space.
func (p Partition) nextBatch(remaining, most int64) (n, timestamp int64) {
	switch {
	case p.NoTimestamp:
		return min(remaining, most), -1
	case !p.RollSegment:
		return min(remaining, most), 0
	case remaining > 1:
		return min(remaining-1, most), 0
	}
	return 1, rollTimestamp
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

// delete sends a DeleteRecords request for all records below the given offset. The leader waits for the replicas on all running brokers,
// even for a replica that is stuck outside the ISR. So a request that times out counts as a success if the leader itself has deleted the
// records.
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

// fillerBatch is a batch of the empty records that a fill writes. Its records are compressed once, and the batch is then sent again and
// again with a new header.
type fillerBatch struct{ kmsg.RecordBatch }

// build puts n empty records into the batch, for a fill to write. They have an empty key, because a compacted topic refuses records without
// one.
func (b *fillerBatch) build(n int32, timestamp int64) error {
	b.FirstTimestamp = timestamp
	b.MaxTimestamp = timestamp
	if b.NumRecords == n {
		return nil
	}
	var plain, rec []byte
	for i := range n {
		rec = binary.AppendVarint(append(rec[:0], 0, 0), int64(i)) // attributes, timestamp delta and offset delta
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

// encodeAt returns the batch's bytes, with the producer id and the sequence number for writing it at the given offset.
func (b *fillerBatch) encodeAt(offset int64, round int16) []byte {
	const lengthAt, crcAt, checked = 8, 17, 21
	b.ProducerID = firstProducer + int64(round)
	b.FirstSequence = int32(offset & math.MaxInt32)
	raw := b.AppendTo(nil)
	binary.BigEndian.PutUint32(raw[lengthAt:], uint32(len(raw)-lengthAt-4))
	binary.BigEndian.PutUint32(raw[crcAt:], crc32.Checksum(raw[checked:], crc32.MakeTable(crc32.Castagnoli)))
	return raw
}
