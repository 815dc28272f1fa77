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

// A log without holes is filled to the base of its first batch, and then has the source's offsets for all its records.
// Holes are not copied, so a log that has them falls behind with each one. It is filled to the source's end, which covers
// all that it has, and further by the room for those to come.

// Holes reports whether a source topic that is not compacted has holes. It asks for transactional producers, and reads
// samples of the logs, so it can miss transactions that ended long ago.
func Holes(ctx context.Context, source *kgo.Client, topic string) (bool, error) {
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
	// Brokers before 2.8 don't know this request, and the samples must do.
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

// samples is how many places of a topic are read. They go round its partitions, and from the logs' starts to their ends.
const samples = 16

func sample(ctx context.Context, source *kgo.Client, topic string, partition int32, at int64) (holes bool, _ error) {
	records, err := fetch(ctx, source, topic, partition, at, 32<<10)
	if errors.Is(err, kerr.OffsetOutOfRange) { // retention has just passed it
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

// First describes the first batch that will be mirrored.
type First struct {
	Base     int64 // it may lie below the offset asked for, because batches are mirrored whole
	Timeless bool
	// Sure says that there is such a batch, and that it has records which no transaction can take back.
	Sure bool
}

// FirstAt reads the source's batch that holds an offset.
func FirstAt(ctx context.Context, source *kgo.Client, topic string, partition int32, offset int64) (First, error) {
	records, err := fetch(ctx, source, topic, partition, offset, 1)
	if b, _, none := protocol.NextBatch(records); none == nil {
		sure := b.NumRecords() > 0 && !b.IsTransactional() && !b.IsControl()
		return First{Base: min(offset, b.BaseOffset()), Timeless: b.MaxTimestamp() < 0, Sure: sure}, nil
	}
	return First{Base: offset}, err
}

// AtOnce is how many partitions one mirror of an instance fills at a time. Each keeps one thread of a broker busy.
const AtOnce = 4

// Long is the number of offsets from which a fill takes minutes. [AtOnce] long fills and as many short ones may be begun and
// unfinished, so that a new topic doesn't wait for hours.
const Long = 1_000_000_000

// usualRate is how many offsets a second one partition takes at an idle Kafka 4.3.
const usualRate = 9e6

// Bytes returns about how many bytes each replica takes for some offsets.
func Bytes(offsets int64) int64 { return int64(float64(offsets) * 0.85) }

// Pace is how fast some partitions are filled side by side.
type Pace struct {
	Rate    float64 // offsets a second, of all together
	Streams int
}

// Usual returns the pace of idle brokers.
func Usual(brokers int) Pace {
	n := max(min(brokers, AtOnce), 1)
	return Pace{Rate: usualRate * float64(n), Streams: n}
}

// Takes estimates the time for fills of total offsets, of which the longest has most. A partition that is left alone gets
// between its share of the rate and all of it, depending on what limits the brokers. The estimate takes the geometric mean.
func (p Pace) Takes(total, most int64) time.Duration {
	n := float64(max(p.Streams, 1))
	alone := p.Rate / n * math.Sqrt(min(n, AtOnce))
	const century = 100 * 365 * 24 * 3600
	return time.Duration(min(max(float64(total)/p.Rate, float64(most)/alone), century) * float64(time.Second))
}

// Peak returns about how many bytes of filler are on the disks at most, for one replica of each partition. With Kafka's
// defaults, a finished segment goes within six minutes. An unfinished fill also keeps its last segment, of up to 1 GiB.
func (p Pace) Peak(fills []int64) int64 {
	const lingers, segment = 6 * time.Minute, 1 << 30
	var total, unfinished int64
	var long, short int
	for _, n := range slices.Backward(slices.Sorted(slices.Values(fills))) {
		total += n
		begun := &short
		if n >= Long {
			begun = &long
		}
		*begun++
		if *begun <= AtOnce {
			unfinished += min(Bytes(n), segment)
		}
	}
	return min(Bytes(total), unfinished+Bytes(int64(p.Rate*lingers.Seconds())))
}
