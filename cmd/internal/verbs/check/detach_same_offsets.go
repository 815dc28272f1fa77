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
	"github.com/lockstep-kafka/lockstep/internal/kafka/brokerprobe"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/mirror"
)

// checkSameOffsets reports how much time and disk space the remaining fills of same_offsets will take. omitted holds, for each partition,
// the fraction of its offsets that topics.begin_at skips.
func (k *checker) checkSameOffsets(
	ctx context.Context,
	m *config.Mirror,
	src, dst *checkedCluster,
	selected kadm.TopicDetails,
	omitted map[partkey.Key]float64,
) {
	const what = "same_offsets"
	if !m.SameOffsets.Enabled || dst == nil || len(selected) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	view, err := dst.loadLedger(ctx)
	toFill, unfilled := partitionsToFill(view, selected)
	compacted, failure := compactOnlyTopics(ctx, src, append(toFill.Topics(), unfilled...))
	err = cmp.Or(err, failure)
	if refusal := tryFillPolicy(ctx, m, dst, len(compacted)); brokerprobe.Refused(refusal) {
		k.add(Warn, m.Name, what, "it can't apply to %s, such as %s, because the destination doesn't let their filler be deleted. "+
			"They are mirrored without a fill, and a detach translates their offsets, as docs/how-to/detach.md says: %v",
			plural.Of(len(compacted), "compacted topic"), compacted[0], refusal)
		for _, topic := range compacted {
			delete(toFill, topic)
		}
		unfilled = slices.DeleteFunc(unfilled, func(topic string) bool { return slices.Contains(compacted, topic) })
	}
	if len(unfilled) > 0 {
		k.add(Warn, m.Name, what, "it can't apply to %s that had begun without it, such as %s",
			plural.Of(len(unfilled), "topic"), unfilled[0]).
			advise("%s mirrors it again", problem.Run("recopy --topic", unfilled[0]))
	}
	if err == nil && len(toFill) == 0 {
		k.add(OK, m.Name, what, "no partition is left to fill")
		k.checkOldOffsets(m.Name, view, selected, nil, nil)
		return
	}
	targets, withRoom, failure := fillTargets(ctx, m, src, toFill, omitted)
	err = cmp.Or(err, failure)
	if err != nil {
		k.add(Warn, m.Name, what, "its cost is unknown, and so is which topics keep their old offsets: %v", err)
		return
	}
	k.checkOldOffsets(m.Name, view, selected, toFill, withRoom)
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
	// Other checks report a broker that doesn't respond.
	if denied, _ := fill.Undeletable(ctx, dst.cl.Broker(int(dst.meta.Brokers[0].NodeID)), filled.Topics()); len(denied) > 0 {
		k.add(Fail, m.Name, "rights",
			"the user lacks DELETE on %s of the destination, such as %s, and same_offsets has to delete its filler there",
			plural.Of(len(denied), "topic"), slices.Min(denied)).
			advise("add the ACLs")
	}
	pace, basis := estimateFillPace(ctx, m, dst, fills, total)
	room := ""
	if len(withRoom) > 0 {
		room = fmt.Sprintf(", and each partition of %s with compaction, transactions or room_for by %s more (same_offsets.room)",
			plural.Of(len(withRoom), "topic"), plural.Of(m.SameOffsets.Room, "offset"))
	}
	// This finding is a warning so that it is printed without --wide.
	k.add(Warn, m.Name, what,
		"before it copies, it advances %s to the source's offsets%s. That writes about %s of empty records for each replica, "+
			"of which up to %s lie on the disks until the brokers have removed them. The last partition is mirrored after about %v, %s",
		plural.Of(len(fills), "partition"), room,
		cost.Size(float64(fill.Bytes(total))), cost.Size(float64(pace.PeakBytes(fills))),
		roundUp(pace.Duration(total, slices.Max(fills))), basis)
}

func roundUp(d time.Duration) time.Duration { return (d + time.Second - 1).Truncate(time.Second) }

// partitionsToFill returns the partitions that can still be filled, because nothing has been mirrored into them. unfilled lists the topics
// whose copy has already begun without a fill. view is the destination's ledger, or nil if the destination has no ledger.
func partitionsToFill(view *ledger.View, selected kadm.TopicDetails) (toFill kadm.TopicsSet, unfilled []string) {
	selected.EachPartition(func(p kadm.PartitionDetail) {
		var e *ledger.Partition
		if view != nil {
			e = view.Partition(p.Topic, p.Partition)
		}
		switch {
		case e == nil:
			toFill.Add(p.Topic, p.Partition) // The ledger has no entry for the partition yet.
		case e.Record != nil && e.Log.Open() == nil:
			toFill.Add(p.Topic, p.Partition) // The partition has a state in the ledger, but copying has not begun.
		case p.Partition == 0 && !view.FilledForDetach(p.Topic):
			// The copy has begun without a fill. Only partition 0 is considered, so that the topic is listed once.
			unfilled = append(unfilled, p.Topic)
		}
	})
	slices.Sort(unfilled)
	return toFill, unfilled
}

// fillTargets returns the offset up to which each partition would be filled. It also returns the topics that would be filled beyond the
// source's end, because holes are expected in them. A hole takes up an offset on the source but none in the copy. So without that head
// start, the copy's offsets would fall behind the source's.
func fillTargets(
	ctx context.Context,
	m *config.Mirror,
	src *checkedCluster,
	toFill kadm.TopicsSet,
	omitted map[partkey.Key]float64,
) (map[partkey.Key]int64, []string, error) {
	always, err := mirror.NewTopicFilter(m.SameOffsets.RoomFor, nil)
	if err != nil {
		return nil, nil, err
	}
	names := toFill.Topics()
	configs, errConfigs := ask.TopicConfigs(ctx, src.cl, names...)
	starts, ends, errEnds := ask.Bounds(ctx, src.cl, logread.HighWatermark, names...)
	if err := errors.Join(errConfigs, errEnds); err != nil {
		return nil, nil, err
	}
	var mu sync.Mutex
	targets := map[partkey.Key]int64{}
	withRoom := []string{}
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
				withRoom = append(withRoom, topic)
			}
			for n := range toFill[topic] {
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
	return targets, withRoom, err
}
