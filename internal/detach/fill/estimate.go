package fill

import (
	"context"
	"errors"
	"math"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// A detach needs the destination's brokers to end at an offset that is at least as high as the source's. This file computes how far to fill
// a partition for that.
//
// If the source's log has no holes, the copy is filled up to the base offset of the first batch. All its records then have the source's
// offsets.
//
// The destination's broker numbers the copied records without gaps. So with each hole in the source's log, the broker's offsets fall
// further behind the source's. The copy of a log with holes therefore gets a head start. It is filled up to the source's end offset, which
// is enough even if the whole log consists of holes. The setting same_offsets.room is added to that, for the holes that the source will get
// later.

// HasHoles reports whether a source topic that is not compacted has holes. It looks for transactional producers, and reads samples of the
// logs. So it can miss transactions that ended long ago.
func HasHoles(ctx context.Context, source *kgo.Client, topic string) (bool, error) {
	starts, ends, err := ask.Bounds(ctx, source, logread.HighWatermark, topic)
	if err != nil {
		return false, err
	}
	var all kadm.TopicsSet
	var filled []int32
	for k, end := range ends.Known() {
		all.Add(topic, k.Partition)
		if starts.Of(topic, k.Partition).Offset < end {
			filled = append(filled, k.Partition)
		}
	}
	// Brokers before Kafka 2.8 don't support DescribeProducers, so ignore the error. The loop below still looks for holes in parts of the
	// logs.
	producers, _ := kadm.NewClient(source).DescribeProducers(ctx, all)
	transactional := func(p kadm.DescribedProducer) bool { return p.CoordinatorEpoch >= 0 || p.CurrentTxnStartOffset >= 0 }
	if slices.ContainsFunc(producers.SortedProducers(), transactional) {
		return true, nil
	}
	slices.Sort(filled)
	for i := 0; i < samples && len(filled) > 0; i++ {
		n := filled[i%len(filled)]
		start := starts.Of(topic, n).Offset
		end := ends.Of(topic, n).Offset
		if holes, err := sample(ctx, source, topic, n, start+(end-1-start)*int64(i)/(samples-1)); holes || err != nil {
			return holes, err
		}
	}
	return false, nil
}

// samples is the number of places at which HasHoles reads a topic. The places rotate through the partitions, and move from the logs' starts
// to their ends.
const samples = 16

func sample(ctx context.Context, source *kgo.Client, topic string, partition int32, at int64) (holes bool, _ error) {
	records, err := fetch(ctx, source, topic, partition, at, 32<<10)
	if errors.Is(err, kerr.OffsetOutOfRange) { // retention has just deleted the offset
		return false, nil
	}
	for err == nil && !holes {
		b, rest, partial := protocol.NextBatch(records)
		if partial != nil {
			break
		}
		holes = b.IsTransactional() || b.HasHoles() || b.BaseOffset() > at
		at = b.NextOffset()
		records = rest
	}
	return holes, err
}

func fetch(ctx context.Context, source *kgo.Client, topic string, partition int32, at int64, size int32) ([]byte, error) {
	broker, target, err := ask.Leader(ctx, source, topic, partition)
	if err != nil {
		return nil, err
	}
	a, err := logread.Fetch(ctx, broker, logread.Query{Target: target, MaxBytes: size}, at)
	if err != nil {
		return nil, err
	}
	return a.RecordBatches, nil
}

// FirstBatch describes the first batch that will be mirrored from a source partition. It determines the offset up to which the copy is
// filled, and the timestamp of the fill's records.
type FirstBatch struct {
	Base        int64 // the batch's base offset; it may be below the requested offset, because batches are mirrored whole
	NoTimestamp bool
	// Definite means that the batch exists and has records, and that these can't be aborted because they are not transactional.
	Definite bool
}

// FirstBatchAt describes the source's batch that contains the given offset.
func FirstBatchAt(ctx context.Context, source *kgo.Client, topic string, partition int32, offset int64) (FirstBatch, error) {
	records, err := fetch(ctx, source, topic, partition, offset, 1)
	if b, _, none := protocol.NextBatch(records); none == nil {
		definite := b.NumRecords() > 0 && !b.IsTransactional() && !b.IsControl()
		return FirstBatch{Base: min(offset, b.BaseOffset()), NoTimestamp: b.MaxTimestamp() < 0, Definite: definite}, nil
	}
	return FirstBatch{Base: offset}, err
}

// MaxConcurrent is how many partitions an instance fills at a time for one mirror. Each fill keeps one thread of a broker busy.
const MaxConcurrent = 4

// LongFillOffsets is the number of offsets from which a fill counts as long, because it takes minutes. Long and short fills each have their
// own limit of [MaxConcurrent] unfinished fills. So a new topic doesn't wait for hours behind long fills.
const LongFillOffsets = 1_000_000_000

// usualRate is the speed of one partition's fill on an idle Kafka 4.3 broker, in offsets a second.
const usualRate = 9e6

// Bytes estimates how many bytes each replica stores for a fill of the given number of offsets.
func Bytes(offsets int64) int64 { return int64(float64(offsets) * 0.85) }

// Speed is the rate at which a cluster's brokers can fill several partitions concurrently. It is used to estimate the time and the disk
// space that fills need.
type Speed struct {
	Rate float64 // offsets a second, summed over all partitions
	// Streams is the number of partitions that are filled concurrently.
	Streams int
}

// UsualSpeed returns the typical fill speed of a cluster with the given number of idle brokers.
func UsualSpeed(brokers int) Speed {
	n := max(min(brokers, MaxConcurrent), 1)
	return Speed{Rate: usualRate * float64(n), Streams: n}
}

// Duration estimates the time for several fills. total is the number of offsets in all the fills together, and longest is the number in the
// longest fill.
//
// p.Rate is the speed of all concurrent fills together. When only one fill remains, that fill may keep its former speed, or reach all of
// p.Rate, depending on what limits the brokers. The estimate uses the geometric mean of the two.
func (p Speed) Duration(total, longest int64) time.Duration {
	n := float64(max(p.Streams, 1))
	alone := p.Rate / n * math.Sqrt(min(n, MaxConcurrent))
	const century = 100 * 365 * 24 * 3600
	return time.Duration(min(max(float64(total)/p.Rate, float64(longest)/alone), century) * float64(time.Second))
}

// PeakBytes estimates the most disk space that the fills' records take at any time, for one replica of each partition. With Kafka's
// defaults, a finished segment is deleted within six minutes. An unfinished fill also keeps its last segment, of up to 1 GiB.
func (p Speed) PeakBytes(fills []int64) int64 {
	const lingers, segment = 6 * time.Minute, 1 << 30
	var total, unfinished int64
	var long, short int
	for _, n := range slices.Backward(slices.Sorted(slices.Values(fills))) {
		total += n
		begun := &short
		if n >= LongFillOffsets {
			begun = &long
		}
		*begun++
		if *begun <= MaxConcurrent {
			unfinished += min(Bytes(n), segment)
		}
	}
	return min(Bytes(total), unfinished+Bytes(int64(p.Rate*lingers.Seconds())))
}
