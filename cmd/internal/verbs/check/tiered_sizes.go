package check

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// No Kafka API returns how many bytes a partition has in remote storage, and the partition may have too few local records for an estimate.
// So the check counts the offsets in remote storage, and reads a few samples of each topic to estimate the bytes per offset.

const (
	samplesPerTopic = 4
	sampleBytes     = 256 << 10
)

// remoteRange is the range of a partition's offsets that exist only in Kafka's remote (tiered) storage. It is used to estimate how many
// bytes the partition has in remote storage.
type remoteRange struct {
	partkey.Key
	from, to int64
}

// remoteSizes estimates how many bytes each partition has only in remote storage. If it returns an error, the result is missing some
// topics.
func remoteSizes(ctx context.Context, cl *kgo.Client, topics []string) (map[partkey.Key]float64, error) {
	if len(topics) == 0 {
		return nil, nil
	}
	starts, locals, failure := ask.Bounds(ctx, cl, logread.LocalStart, topics...)
	ranges := map[string][]remoteRange{}
	for k, local := range locals.Known() {
		if start := starts.Of(k.Topic, k.Partition); start.Err == nil && start.Offset < local {
			ranges[k.Topic] = append(ranges[k.Topic], remoteRange{k, start.Offset, local})
		}
	}
	sizes := map[partkey.Key]float64{}
	var mu sync.Mutex
	var g errgroup.Group
	g.SetLimit(8)
	for _, topic := range slices.Sorted(maps.Keys(ranges)) {
		g.Go(func() error {
			each, err := bytesPerOffset(ctx, cl, ranges[topic])
			if err != nil {
				return fmt.Errorf("read topic %s: %w", topic, err)
			}
			mu.Lock()
			defer mu.Unlock()
			for _, r := range ranges[topic] {
				sizes[r.Key] = each * float64(r.to-r.from)
			}
			return nil
		})
	}
	err := g.Wait()
	return sizes, cmp.Or(failure, err)
}

// bytesPerOffset estimates the average bytes per offset, by reading at offsets that are spread evenly over all the ranges. It fails only if
// all reads fail.
func bytesPerOffset(ctx context.Context, cl *kgo.Client, ranges []remoteRange) (float64, error) {
	var all int64
	for _, r := range ranges {
		all += r.to - r.from
	}
	var sum, taken float64
	var failure error
	for i := range int64(samplesPerTopic) {
		at := all * (2*i + 1) / (2 * samplesPerTopic)
		n := 0
		for ; at >= ranges[n].to-ranges[n].from; n++ {
			at -= ranges[n].to - ranges[n].from
		}
		each, err := sampleAt(ctx, cl, ranges[n], ranges[n].from+at)
		failure = cmp.Or(failure, err)
		if err == nil {
			sum, taken = sum+each, taken+1
		}
	}
	if taken == 0 {
		return 0, failure
	}
	return sum / taken, nil
}

func sampleAt(ctx context.Context, cl *kgo.Client, r remoteRange, at int64) (bytesPerOffset float64, _ error) {
	broker, target, err := ask.Leader(ctx, cl, r.Topic, r.Partition)
	if err != nil {
		return 0, err
	}
	chunk, err := logread.Read(ctx, broker, logread.Query{Target: target, MaxBytes: sampleBytes}, at, r.to)
	var bytes, offsets int64
	for rest := chunk.Records; err == nil; {
		var b protocol.Batch
		b, rest, err = protocol.NextBatch(rest)
		if err != nil || b.BaseOffset() >= r.to {
			err = nil // the fetched data may end inside a batch
			break
		}
		bytes += int64(b.Size())
		offsets = offsets + b.NextOffset() - b.BaseOffset()
	}
	if offsets == 0 {
		return 0, cmp.Or(err, errors.New("no record came"))
	}
	return float64(bytes) / float64(offsets), nil
}
