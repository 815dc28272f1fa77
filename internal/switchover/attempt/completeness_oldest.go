package attempt

import (
	"context"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/switchover/completeness"
	"github.com/lockstep-kafka/lockstep/internal/topics/beginnote"
)

// oldestAfterDecision returns a function that reports whether a partition's copy has the source's oldest records. The mirror regularly
// compares where the logs of both clusters begin, and the function uses the last result.
//
// That result omits new partitions, and partitions that could not be read. Such a partition's copy has the oldest records if two conditions
// hold: the copy began no later than the source's log, and the destination has deleted none of its records.
func (a *switchFailover) oldestAfterDecision(ctx context.Context) func(partkey.Key) completeness.Oldest {
	var topics, begunLate []string
	uncompared := map[partkey.Key]*ledger.PartitionState{}
	for name, parts := range a.moving {
		for _, p := range parts {
			if a.oldest[keyOf(p)] != completeness.OldestUnknown {
				continue
			}
			topics = append(topics, name)
			uncompared[keyOf(p)] = p.Record
			if p.Record.Log.Start > 0 {
				begunLate = append(begunLate, name)
			}
		}
	}
	there := logStarts(ctx, a.m.Source, begunLate)
	here := logStarts(ctx, a.m.Destination, topics)
	return func(k partkey.Key) completeness.Oldest {
		r := uncompared[k]
		if r == nil {
			return a.oldest[k]
		}
		physical := here.Of(k.Topic, k.Partition)
		due := max(there.Of(k.Topic, k.Partition).Offset, beginnote.Of(a.s.View, r))
		if physical.Err == nil && physical.Offset <= firstPhysical(&r.Log) && r.Log.Start <= due {
			return completeness.OldestKept
		}
		return completeness.OldestUnknown
	}
}

func logStarts(ctx context.Context, cl *kgo.Client, topics []string) (starts ask.ListedOffsets) {
	ctx, cancel := context.WithTimeout(ctx, switchover.RequestTimeout)
	defer cancel()
	_ = ask.Retry(ctx, func() (err error) { // each partition has its own error
		starts, err = ask.Offsets(ctx, cl, logread.Start, topics...)
		return err
	})
	return starts
}

// firstPhysical returns the broker's offset at which a log begins.
func firstPhysical(l *epoch.Log) int64 {
	if len(l.Spans) == 0 {
		return 0
	}
	return l.Spans[0].PStart
}
