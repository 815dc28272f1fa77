package late

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/repair/writeback"
)

// AppendOptions configures `lockstep late append`, which appends the diverged records of the former source to the cluster in use.
type AppendOptions struct {
	// AllowCompacted allows appending to compacted topics, in which a diverged record may replace a newer record with the same key.
	AllowCompacted bool
	// Named lists the topics that the operator has given by name. A topic may exist on both clusters although it was never mirrored, and
	// the two may be unrelated. So the source's records are appended to such a topic only if it is in Named.
	Named []string
	Wait  writeback.Wait // waits for producers' retries
	// Done is called for each partition whose diverged records could be read. records is the number of records that this run has appended
	// and committed on the destination.
	Done func(g Range, records int64)
}

// targetTopic describes a topic of the destination to which diverged records are to be appended. It is used to check beforehand that the
// append is possible and safe.
type targetTopic struct {
	partitions int
	compacted  bool
	err        error
}

// Append appends the selected diverged records, and returns the ranges that it could not finish.
func (s *Source) Append(ctx context.Context, a AppendOptions) (bad []Range, _ error) {
	c, err := s.connect()
	if err != nil {
		return nil, err
	}
	defer c.close()
	var ranges []*Range
	var units writeback.AtomicUnits
	bad, err = s.walk(ctx, c, func(g *Range) (err error) {
		if g.scan != nil && len(g.scan.markers) > 0 {
			err = g.eachMissing(ctx, s.View, func(r writeback.Record) error {
				units.Add(r)
				return nil
			})
		}
		if err == nil {
			ranges = append(ranges, g)
		}
		return err
	})
	if err != nil {
		return bad, err
	}
	targets, err := targetsOf(ctx, c.destination, ranges)
	if err != nil {
		return bad, err
	}
	run := appender{Source: s, units: &units, failed: map[string]error{}, appended: map[*Range]int64{}}
	defer run.close()
	for name, t := range targets {
		if t.err == nil {
			run.topics = append(run.topics, name)
		}
	}
	for _, linked := range groupByTransactions(ranges, units.Linked()) {
		for _, g := range linked {
			if why := a.checkTarget(g, targets[g.Topic]); why != nil && !g.empty() {
				// The destination's topic can't take these records. Fail the partition only if it really has a record to append.
				// Transaction markers and aborted records don't count.
				g.Err = g.eachMissing(ctx, s.View, func(writeback.Record) error { return why })
				g.refused = true
			} else if g.scan != nil && g.scan.destination != nil {
				g.Err = a.Wait.For(ctx, &g.scan.retries, writeback.MovedAt(s.View, g.state), func() error {
					return s.searchRetries(ctx, g)
				})
			}
		}
		err := run.appendLinked(ctx, linked)
		for _, g := range linked {
			a.Done(*g, run.appended[g])
			if g.Err != nil {
				bad = append(bad, *g)
			}
		}
		if err != nil {
			return bad, err
		}
	}
	return bad, nil
}

func (g *Range) eachMissing(ctx context.Context, view *ledger.View, f func(writeback.Record) error) error {
	return g.each(ctx, writeback.NewWritten(view), func(r writeback.Record, is recordStatus) error {
		if is != missing {
			return nil
		}
		return f(r)
	})
}

// groupByTransactions groups the partitions' ranges of diverged records. Two ranges are in the same group if one transaction has records in
// both. Apart from that, the ranges keep their order.
func groupByTransactions(ranges []*Range, linked [][]partkey.Key) (all [][]*Range) {
	parent := map[partkey.Key]partkey.Key{}
	root := func(k partkey.Key) partkey.Key {
		for up, ok := parent[k]; ok; up, ok = parent[k] {
			k = up
		}
		return k
	}
	for _, keys := range linked {
		for _, k := range keys {
			if from, to := root(k), root(keys[0]); from != to {
				parent[from] = to
			}
		}
	}
	index := map[partkey.Key]int{}
	for _, g := range ranges {
		k := root(partkey.Of(g.Topic, g.Partition))
		if _, ok := index[k]; !ok {
			index[k] = len(all)
			all = append(all, nil)
		}
		all[index[k]] = append(all[index[k]], g)
	}
	return all
}

// targetsOf looks up, on the destination, each topic whose range of diverged records is not empty.
func targetsOf(ctx context.Context, cl *kgo.Client, ranges []*Range) (map[string]targetTopic, error) {
	out := map[string]targetTopic{}
	for _, g := range ranges {
		if !g.empty() {
			out[g.Topic] = targetTopic{}
		}
	}
	if len(out) == 0 {
		return out, nil
	}
	ctx, cancel := context.WithTimeout(ctx, responseTimeout)
	defer cancel()
	meta, err := metadata(ctx, cl)
	if err != nil {
		return nil, err
	}
	configs, _ := ask.TopicConfigs(ctx, cl, slices.Collect(maps.Keys(out))...) // each topic's result has its own error
	for topic, c := range configs {
		out[topic] = targetTopic{partitions: len(meta.Topics[topic].Partitions), err: c.Err, compacted: c.Compacts()}
	}
	return out, nil
}

func (a *AppendOptions) checkTarget(g *Range, t targetTopic) error {
	const tool = "kafka-topics.sh --bootstrap-server LOCKSTEP --%s --topic %s --partitions %d"
	again := problem.Run("late append --topic", g.Topic)
	switch {
	case errors.Is(t.err, kerr.UnknownTopicOrPartition):
		return problem.Errorf("this cluster has no such topic: create it with "+tool+", and run %s", "create", g.Topic, g.partitions, again)
	case t.err != nil:
		return fmt.Errorf("the topic's configs can't be read on the destination: %w", t.err)
	case int(g.Partition) >= t.partitions:
		return problem.Errorf("the topic has no such partition here: add it with "+tool+", and run %s",
			"alter", g.Topic, g.partitions, again)
	case g.state == nil && !slices.Contains(a.Named, g.Topic):
		return problem.Errorf("the topic was never mirrored, so the one here may be unrelated. To append to it all the same, run %s", again)
	case t.compacted && !a.AllowCompacted:
		return problem.Errorf("%w. If that is what you want, run %s", writeback.ErrCompacted, again.With("--compacted"))
	}
	return nil
}
