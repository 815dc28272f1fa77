package restore

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// Each switch adds a description for each partition. A rebuild of the ledger needs only the newest. The older ones tell which offsets
// clients saw for diverged records, so they end when the brokers have deleted the batches that they describe.

const (
	// expiryInterval is how often a failoverWriter looks for descriptions whose batches are gone.
	expiryInterval = 10 * time.Minute
	// keptFailovers is the number of a partition's descriptions that never expire: the newest failover, and the one before the newest
	// failback. The search for diverged records needs that one to interpret the ledger's entry about the failback.
	keptFailovers = 2
)

// withOldFailovers returns the topic's name for each partition that has a description which can expire.
func (all Failovers) withOldFailovers() map[partitionID]string {
	names := map[partitionID]string{}
	for at, of := range all {
		if len(of) > keptFailovers {
			names[at] = of[0].Topic
		}
	}
	return names
}

// readLogStarts returns the brokers' log start offsets. It leaves out a partition whose leader doesn't respond, or whose topic has been
// replaced. Only the brokers can tell that batches are gone, because the ledger also drops the ranges that a truncation has hidden.
func readLogStarts(ctx context.Context, cl *kgo.Client, names map[partitionID]string) map[partitionID]int64 {
	topics, err := ask.Topics(ctx, cl, slices.Compact(slices.Sorted(maps.Values(names)))...)
	if err != nil {
		return nil
	}
	asked := map[partkey.Key]partitionID{}
	for at, name := range names {
		if ledger.ID(topics.Topic(name).ID) == at.topic {
			asked[partkey.Of(name, at.partition)] = at
		}
	}
	starts := map[partitionID]int64{}
	for k, start := range topics.Offsets(ctx, logread.Start, slices.Collect(maps.Keys(asked))).Known() {
		starts[asked[k]] = start
	}
	return starts
}

// expire removes a partition's old descriptions that end at or below the broker's log start, and adds their tombstones to pending.
func (all Failovers) expire(at partitionID, logStart int64, pending pendingWrites) {
	for len(all[at]) > keptFailovers {
		oldest := all[at][0]
		if oldest.End < 0 || oldest.End > logStart {
			return
		}
		pending[oldest.key()] = nil
		all[at] = slices.Delete(all[at], 0, 1)
	}
}

// forgetEndedLogs frees the offset mappings of a partition's ended failovers, which a failoverWriter never writes again. Each mapping
// repeats the ranges of those before it, so their memory would grow with the square of the switches.
func (all Failovers) forgetEndedLogs(at partitionID) {
	for i, s := range all[at] {
		if s.End >= 0 && s.Log.Spans != nil {
			short := *s // A pending write may still refer to s.
			short.Log = epoch.Log{}
			all[at][i] = &short
		}
	}
}
