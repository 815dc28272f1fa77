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

// Appender says how late records are appended.
type Appender struct {
	// Compacted allows topics in which a late record replaces a newer one.
	Compacted bool
	// Named are the topics that the operator has named. Only such a topic is filled if it was never mirrored.
	Named []string
	Wait  writeback.Wait // for retries
	// Done is called for each range that could be read, with the number of records that are committed.
	Done func(g Range, records int64)
}

// target is a topic of the destination.
type target struct {
	partitions int
	compacted  bool
	err        error
}

// Append appends the selected late records, and returns the ranges that it could not finish.
func (s *Source) Append(ctx context.Context, a Appender) (bad []Range, _ error) {
	c, err := s.connect()
	if err != nil {
		return nil, err
	}
	defer c.close()
	var ranges []*Range
	var units writeback.Units
	bad, err = s.walk(ctx, c, func(g *Range) (err error) {
		if g.found != nil && len(g.found.markers) > 0 {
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
	run := appending{Source: s, units: &units, failed: map[string]error{}, appended: map[*Range]int64{}}
	defer run.close()
	for name, t := range targets {
		if t.err == nil {
			run.topics = append(run.topics, name)
		}
	}
	for _, bundle := range bundles(ranges, units.Linked()) {
		for _, g := range bundle {
			if why := a.refuses(g, targets[g.Topic]); why != nil && !g.empty() { // markers and aborted records don't count
				g.Err = g.eachMissing(ctx, s.View, func(writeback.Record) error { return why })
				g.refused = true
			} else if g.found != nil && g.found.here != nil {
				g.Err = a.Wait.For(ctx, &g.found.retries, writeback.Moved(s.View, g.here), func() error { return s.searchRetries(ctx, g) })
			}
		}
		err := run.bundle(ctx, bundle)
		for _, g := range bundle {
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
	return g.each(ctx, writeback.NewWritten(view), func(r writeback.Record, is standing) error {
		if is != missing {
			return nil
		}
		return f(r)
	})
}

// bundles groups the ranges that share transactions, and keeps their order otherwise.
func bundles(ranges []*Range, linked [][]partkey.Key) (all [][]*Range) {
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

// targetsOf describes the destination's topics for which the source has something.
func targetsOf(ctx context.Context, cl *kgo.Client, ranges []*Range) (map[string]target, error) {
	out := map[string]target{}
	for _, g := range ranges {
		if !g.empty() {
			out[g.Topic] = target{}
		}
	}
	if len(out) == 0 {
		return out, nil
	}
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	meta, err := metadata(ctx, cl)
	if err != nil {
		return nil, err
	}
	configs, _ := ask.TopicConfigs(ctx, cl, slices.Collect(maps.Keys(out))...) // each has its own error
	for topic, c := range configs {
		out[topic] = target{partitions: len(meta.Topics[topic].Partitions), err: c.Err, compacted: c.Compacts()}
	}
	return out, nil
}

func (a *Appender) refuses(g *Range, t target) error {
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
	case g.here == nil && !slices.Contains(a.Named, g.Topic):
		return problem.Errorf("the topic was never mirrored, so the one here may be unrelated. To append to it all the same, run %s", again)
	case t.compacted && !a.Compacted:
		return problem.Errorf("%w. If that is what you want, run %s", writeback.ErrCompacted, again.With("--compacted"))
	}
	return nil
}
