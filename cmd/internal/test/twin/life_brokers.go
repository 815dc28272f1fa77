package twin

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
)

// retention returns for how long a topic keeps its records.
func (t topicSnapshot) retention() time.Duration {
	millis, _ := strconv.ParseInt(t.configs["retention.ms"].value, 10, 64) // The brokers accept only numbers.
	if millis < 0 || t.configs["cleanup.policy"].value == "compact" {
		return never
	}
	return time.Duration(millis) * time.Millisecond
}

// snapshotPlain reads the named topics of the plain cluster, or all of it without names. It remembers which records are expired now.
func (l *life) snapshotPlain(ctx context.Context, topics ...string) (snapshot, error) {
	var only snapshotFilter
	if len(topics) > 0 {
		only.topic = func(name string) bool { return !slices.Contains(topics, name) }
		only.group = func(string) bool { return true }
	}
	v, err := l.plain.takeSnapshotWithout(ctx, only)
	for _, t := range v.topics {
		l.shortestRetention[t.id] = min(t.retention(), cmp.Or(l.shortestRetention[t.id], never))
		for i, p := range t.partitions {
			below := p.end
			for _, r := range slices.Backward(p.records) {
				if time.Since(time.UnixMilli(r.Timestamp)) < t.retention() {
					below = r.Offset
				}
			}
			id := partitionID{t.id, int32(i)}
			l.removableBelow[id] = max(l.removableBelow[id], below)
		}
	}
	return v, err
}

// followRemovals deletes those expired records from the plain cluster that the clients no longer get. The plain cluster can't apply its
// retention itself, because brokers delete whole batches, and the clusters' batches differ. A record that is missing although it has never
// been expired stays on the plain cluster, where the next comparison finds it.
//
// It covers the named topics, or all without names.
func (l *life) followRemovals(ctx context.Context, topics ...string) error {
	v, err := l.snapshotPlain(ctx, topics...)
	if err != nil {
		return err
	}
	counts := map[string]int{}
	for name, t := range v.topics {
		counts[name] = len(t.partitions)
	}
	starts, err := l.front.offsets(ctx, counts, earliest, 0)
	if err != nil {
		return plot.Faultf("the front can't be read", "it does not show the log start offsets: %v", err)
	}
	for name, of := range starts {
		for i, start := range of {
			below := min(start, l.removableBelow[partitionID{v.topics[name].id, int32(i)}])
			if below <= v.partition(name, int32(i)).start {
				continue
			}
			if err := l.plainCluster.DeleteRecords(name, int32(i), below); err != nil {
				return err
			}
		}
	}
	return nil
}

func (l *life) sweep(ctx context.Context, s plot.Step) error {
	l.side(s.Args[0]).cluster.Sweep()
	l.expectReadyIn(afterDirect)
	return l.followRemovals(ctx)
}

// applyFormerRetention lets the cluster in use sweep before a step changes a topic's retention for the second time within five minutes.
// Brokers sweep at that interval. If only the copy had applied a retention that was taken back sooner, the verdict would rightly warn.
func (l *life) applyFormerRetention(ctx context.Context, s plot.Step) error {
	key, _, _ := strings.Cut(s.Args[1], "=")
	if key != "retention.ms" && key != "cleanup.policy" {
		return nil
	}
	recent := time.Since(l.retentionSetAt[s.Args[0]]) < 5*time.Minute+afterDirect
	l.retentionSetAt[s.Args[0]] = time.Now()
	if !recent {
		return nil
	}
	l.used.cluster.Sweep()
	return l.followRemovals(ctx)
}

// expire lets the offsets of the first groups in the alphabet expire on the cluster in use.
func (l *life) expire(ctx context.Context, s plot.Step) error {
	v, err := l.plain.takeSnapshotWithout(ctx, snapshotFilter{topic: func(string) bool { return true }})
	if err != nil {
		return err
	}
	var groups []string
	for k := range maps.Keys(v.offsets) {
		groups = append(groups, k.group)
	}
	groups = slices.Compact(slices.SortedFunc(slices.Values(groups), strings.Compare))
	l.expectReadyIn(afterDirect)
	return l.expireOffsets(ctx, groups[:min(s.Number(0), len(groups))]...)
}

// expireOffsets lets the cluster in use expire its old offsets and those of the named groups, and deletes the same on the plain cluster.
func (l *life) expireOffsets(ctx context.Context, groups ...string) error {
	for _, k := range l.used.cluster.ExpireOffsets(groups...) {
		if isInternal(k.Group) {
			continue
		}
		if err := deleteOffset(offsetKey{k.Group, k.Topic, k.Partition})(ctx, l.plain); err != nil {
			return plot.Faultf("a deleted offset exists", "%v has expired, and on the plain cluster its deletion ends with %v", k, err)
		}
	}
	return nil
}

func (l *life) elect(_ context.Context, s plot.Step) error {
	l.side(s.Args[0]).cluster.ShufflePartitionLeaders()
	l.interruptedAt = time.Now()
	l.expectReadyIn(afterFault)
	return nil
}

func (l *life) renumber(ctx context.Context, s plot.Step) error {
	if err := l.dawn(ctx); err != nil {
		return err
	}
	l.side(s.Args[0]).cluster.Renumber(int32(s.Number(1)))
	l.interruptedAt = time.Now()
	l.expectReadyIn(afterFault)
	return nil
}
