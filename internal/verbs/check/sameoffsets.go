package check

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/kafka/fill"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/verbs/check/cost"
	"github.com/lockstep-kafka/lockstep/mirror"
)

// sameOffsets reports what the fills that are still to come will cost. omitted has the share of each partition's offsets
// that the mirror leaves out.
func (k *checker) sameOffsets(ctx context.Context, m *config.Mirror, src, dst *side, selected kadm.TopicDetails, omitted map[partkey.Key]float64) {
	const what = "same_offsets"
	if !m.SameOffsets.Enabled || dst == nil || len(selected) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	view, err := dst.ledger(ctx)
	due, unfilled := fillsDue(view, selected)
	if len(unfilled) > 0 {
		k.add(Warn, m.Name, what, "it can't apply to %s that had begun without it, such as %s: mirror such a topic anew, as docs/how-to/detach.md says", plural.Of(len(unfilled), "topic"), unfilled[0])
	}
	if err == nil && len(due) == 0 {
		k.add(OK, m.Name, what, "no partition is left to fill")
		return
	}
	targets, roomy, failure := fillTargets(ctx, m, src, due, omitted)
	if err = cmp.Or(err, failure); err != nil {
		k.add(Warn, m.Name, what, "its cost is unknown: %v", err)
		return
	}
	var total, most int64
	for key, target := range targets {
		if view != nil && view.Fill(key.Topic, key.Partition) != nil {
			f := view.Fill(key.Topic, key.Partition)
			target = f.Target - f.At
		}
		total, most = total+target, max(most, target)
	}
	if total == 0 {
		k.add(OK, m.Name, what, "it costs nothing, because the source's logs begin at 0 and have no holes")
		return
	}
	bytes, cpu := fill.Cost(total)
	_, longest := fill.Cost(most)
	takes := max(longest, cpu/time.Duration(min(len(dst.meta.Brokers), fill.AtOnce)))
	// A warning, so that it shows without --wide.
	k.add(Warn, m.Name, what, "it fills %s with %s, and leaves room for holes in %s. That writes about %s to each replica, which is deleted again, "+
		"and takes %v of the brokers' CPU. Mirroring begins after at least %v",
		plural.Of(len(targets), "partition"), plural.Of(total, "offset"), plural.Of(roomy, "topic"), cost.Size(float64(bytes)), roundUp(cpu), roundUp(takes))
}

func roundUp(d time.Duration) time.Duration { return (d + time.Second - 1).Truncate(time.Second) }

// fillsDue returns the partitions that have no log yet, and the topics that have begun without a fill. view may be nil.
func fillsDue(view *ledger.View, selected kadm.TopicDetails) (due kadm.TopicsSet, unfilled []string) {
	selected.EachPartition(func(p kadm.PartitionDetail) {
		var e *ledger.Partition
		if view != nil {
			e = view.Partition(p.Topic, p.Partition)
		}
		switch {
		case e == nil || e.Record != nil && e.Log.Open() == nil:
			due.Add(p.Topic, p.Partition)
		case p.Partition == 0 && !view.Prepared(p.Topic):
			unfilled = append(unfilled, p.Topic)
		}
	})
	slices.Sort(unfilled)
	return due, unfilled
}

// fillTargets returns how far each partition would be filled, and how many topics get room.
func fillTargets(ctx context.Context, m *config.Mirror, src *side, due kadm.TopicsSet, omitted map[partkey.Key]float64) (map[partkey.Key]int64, int, error) {
	always, err := mirror.NewTopicFilter(m.SameOffsets.RoomFor, nil)
	if err != nil {
		return nil, 0, err
	}
	names := due.Topics()
	configs, errConfigs := src.adm.DescribeTopicConfigs(ctx, names...)
	starts, errStarts := src.adm.ListStartOffsets(ctx, names...)
	ends, errEnds := src.adm.ListEndOffsets(ctx, names...)
	if err := errors.Join(errConfigs, errStarts, errEnds, starts.Error(), ends.Error()); err != nil {
		return nil, 0, err
	}
	var mu sync.Mutex
	targets, roomy := map[partkey.Key]int64{}, 0
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(16)
	for _, rc := range configs {
		g.Go(func() (err error) {
			holes := always.Match(rc.Name) || slices.ContainsFunc(rc.Configs, func(c kadm.Config) bool {
				return c.Key == "cleanup.policy" && strings.Contains(c.MaybeValue(), "compact")
			})
			if !holes {
				if holes, err = fill.Holes(ctx, src.cl, rc.Name); err != nil {
					return fmt.Errorf("topic %s: %w", rc.Name, err)
				}
			}
			mu.Lock()
			defer mu.Unlock()
			if holes {
				roomy++
			}
			for n := range due[rc.Name] {
				key, start, end := partkey.Of(rc.Name, n), starts[rc.Name][n].Offset, ends[rc.Name][n].Offset
				if targets[key] = start + int64(omitted[key]*float64(end-start)); holes {
					targets[key] = end + int64(m.SameOffsets.Room)
				}
			}
			return nil
		})
	}
	err = g.Wait()
	return targets, roomy, err
}
