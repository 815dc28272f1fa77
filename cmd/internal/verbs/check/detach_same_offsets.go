package check

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/cost"
	"github.com/lockstep-kafka/lockstep/internal/detach/fill"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/kafka/trial"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/mirror"
)

// sameOffsets reports what the fills that are still to come will cost. omitted has the share of each partition's offsets
// that the mirror leaves out.
func (k *checker) sameOffsets(
	ctx context.Context,
	m *config.Mirror,
	src, dst *side,
	selected kadm.TopicDetails,
	omitted map[partkey.Key]float64,
) {
	const what = "same_offsets"
	if !m.SameOffsets.Enabled || dst == nil || len(selected) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	view, err := dst.ledger(ctx)
	due, unfilled := fillsDue(view, selected)
	compacted, failure := compactedOnly(ctx, src, append(due.Topics(), unfilled...))
	err = cmp.Or(err, failure)
	if refusal := tryFillPolicy(ctx, m, dst, len(compacted)); trial.Refused(refusal) {
		k.add(Warn, m.Name, what, "it can't apply to %s, such as %s, because the destination doesn't let their filler be deleted. "+
			"They are mirrored without a fill, and a detach translates their offsets, as docs/how-to/detach.md says: %v",
			plural.Of(len(compacted), "compacted topic"), compacted[0], refusal)
		for _, topic := range compacted {
			delete(due, topic)
		}
		unfilled = slices.DeleteFunc(unfilled, func(topic string) bool { return slices.Contains(compacted, topic) })
	}
	if len(unfilled) > 0 {
		k.add(Warn, m.Name, what, "it can't apply to %s that had begun without it, such as %s: %s mirrors it again",
			plural.Of(len(unfilled), "topic"), unfilled[0], problem.Run("recopy --topic", unfilled[0]))
	}
	if err == nil && len(due) == 0 {
		k.add(OK, m.Name, what, "no partition is left to fill")
		k.oldOffsets(m.Name, view, selected, nil, nil)
		return
	}
	targets, roomy, failure := fillTargets(ctx, m, src, due, omitted)
	err = cmp.Or(err, failure)
	if err != nil {
		k.add(Warn, m.Name, what, "its cost is unknown, and so is which topics keep their old offsets: %v", err)
		return
	}
	k.oldOffsets(m.Name, view, selected, due, roomy)
	var fills []int64
	var total int64
	var filled kadm.TopicsSet
	for key, target := range targets {
		if view != nil && view.Fill(key.Topic, key.Partition) != nil {
			f := view.Fill(key.Topic, key.Partition)
			target = f.Target - f.Reached
		}
		if target > 0 {
			fills = append(fills, target)
			total += target
			filled.Add(key.Topic, key.Partition)
		}
	}
	if total == 0 {
		k.add(OK, m.Name, what, "it costs nothing, because the source's logs begin at 0 and have no holes")
		return
	}
	// Other steps report a broker that doesn't answer.
	if denied, _ := fill.Undeletable(ctx, dst.cl.Broker(int(dst.meta.Brokers[0].NodeID)), filled.Topics()); len(denied) > 0 {
		k.add(Fail, m.Name, "rights",
			"the user lacks DELETE on %s of the destination, such as %s, and same_offsets has to delete its filler there: add the ACLs",
			plural.Of(len(denied), "topic"), slices.Min(denied))
	}
	pace, basis := fillPace(ctx, m, dst, fills, total)
	room := ""
	if len(roomy) > 0 {
		room = fmt.Sprintf(", and each partition of %s with compaction, transactions or room_for by %s more (same_offsets.room)",
			plural.Of(len(roomy), "topic"), plural.Of(m.SameOffsets.Room, "offset"))
	}
	// A warning, so that it shows without --wide.
	k.add(Warn, m.Name, what,
		"before it copies, it advances %s to the source's offsets%s. That writes about %s of empty records for each replica, "+
			"of which up to %s lie on the disks until the brokers have removed them. The last partition is mirrored after about %v, %s",
		plural.Of(len(fills), "partition"), room,
		cost.Size(float64(fill.Bytes(total))), cost.Size(float64(pace.PeakBytes(fills))), roundUp(pace.Duration(total, slices.Max(fills))), basis)
}

func roundUp(d time.Duration) time.Duration { return (d + time.Second - 1).Truncate(time.Second) }

// fillsDue returns the partitions that can still be filled, because nothing has been mirrored into them. unfilled has the
// topics for which it is too late. view is the destination's ledger, and is nil if there is none.
func fillsDue(view *ledger.View, selected kadm.TopicDetails) (due kadm.TopicsSet, unfilled []string) {
	selected.EachPartition(func(p kadm.PartitionDetail) {
		var e *ledger.Partition
		if view != nil {
			e = view.Partition(p.Topic, p.Partition)
		}
		switch {
		case e == nil:
			due.Add(p.Topic, p.Partition) // The ledger doesn't know the partition yet.
		case e.Record != nil && e.Log.Open() == nil:
			due.Add(p.Topic, p.Partition) // The ledger has its state, but no log for it yet, so its copy has not begun.
		case p.Partition == 0 && !view.FilledForDetach(p.Topic):
			unfilled = append(unfilled, p.Topic) // The copy has begun without a fill. Partition 0 stands for the topic.
		}
	})
	slices.Sort(unfilled)
	return due, unfilled
}

// fillTargets returns how far each partition would be filled, and which topics get room.
func fillTargets(
	ctx context.Context,
	m *config.Mirror,
	src *side,
	due kadm.TopicsSet,
	omitted map[partkey.Key]float64,
) (map[partkey.Key]int64, []string, error) {
	always, err := mirror.NewTopicFilter(m.SameOffsets.RoomFor, nil)
	if err != nil {
		return nil, nil, err
	}
	names := due.Topics()
	configs, errConfigs := ask.TopicConfigs(ctx, src.cl, names...)
	starts, ends, errEnds := ask.Bounds(ctx, src.cl, logread.HighWatermark, names...)
	if err := errors.Join(errConfigs, errEnds); err != nil {
		return nil, nil, err
	}
	var mu sync.Mutex
	targets := map[partkey.Key]int64{}
	roomy := []string{}
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(16)
	for _, topic := range names {
		g.Go(func() (err error) {
			holes := always.Match(topic) || configs[topic].Compacts()
			if !holes {
				holes, err = fill.HasHoles(ctx, src.cl, topic)
				if err != nil {
					return fmt.Errorf("topic %s: %w", topic, err)
				}
			}
			mu.Lock()
			defer mu.Unlock()
			if holes {
				roomy = append(roomy, topic)
			}
			for n := range due[topic] {
				key := partkey.Of(topic, n)
				start := starts.Of(topic, n).Offset
				end := ends.Of(topic, n).Offset
				targets[key] = start + int64(omitted[key]*float64(end-start))
				if holes {
					targets[key] = end + int64(m.SameOffsets.Room)
				}
			}
			return nil
		})
	}
	err = g.Wait()
	return targets, roomy, err
}
