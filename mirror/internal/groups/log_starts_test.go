package groups

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
)

// heard makes a partition report a new log start of the source.
func (r *groupRig) heard(k partkey.Key, start int64) {
	r.bounds(k.Topic, k.Partition, func(b *Bounds) { b.NextStart = start })
}

// purge writes records on the source and deletes those below start.
func (r *groupRig) purge(k partkey.Key, records int, start int64) {
	r.t.Helper()
	all := make([]*kgo.Record, records)
	for i := range all {
		all[i] = &kgo.Record{Topic: k.Topic, Partition: k.Partition}
	}
	require.NoError(r.t, fakeClient(r.t, r.src).ProduceSync(r.t.Context(), all...).FirstErr())
	var below kadm.Offsets
	below.AddOffset(k.Topic, k.Partition, start, -1)
	resp, err := r.a.DeleteRecords(r.t.Context(), below)
	require.NoError(r.t, err)
	require.NoError(r.t, resp.Error())
}

func TestR9LogStartWaitsForOutput(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newPipeline(t)
		r.process(20)
		r.heard(input, 20)
		r.after(time.Minute, 10)
		require.Empty(t, r.starts)
		r.restart()
		r.after(time.Second, 10)
		require.Empty(t, r.starts, "a new owner holds it too")

		r.process(30)
		r.heard(input, 30)
		r.after(time.Second, 10)
		r.reach[output] = CopyProgress{Copied: 1, Owned: true}
		r.after(time.Second, 20)
		require.Equal(t, map[partkey.Key]int64{input: 20}, r.starts, "under a steady lag it follows in steps")
		r.reach[output] = CopyProgress{Copied: 2, Owned: true}
		r.after(time.Second, 30)
		require.Equal(t, map[partkey.Key]int64{input: 30}, r.starts)
	})
}

func TestLogStartOfAPartitionWithoutGroups(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newPipeline(t)
		r.process(20)
		r.heard(output, 1)
		r.after(time.Second, 10)
		require.Equal(t, map[partkey.Key]int64{output: 1}, r.starts)
	})
}

// Partitions that the source's start has overtaken wait for all others, but not for each other.
func TestR9OvertakenPartitions(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newGroupRig(t, 2, "in", "out")
		other := partkey.Of("in", 1) // another instance's
		delete(r.looks, other)
		r.bounds("in", 0, func(b *Bounds) { b.End, b.Position = 10, 10 })
		r.reach = map[partkey.Key]CopyProgress{input: {Copied: 10, Owned: true}, other: {Copied: 10}, output: {Owned: true}}
		r.commit(r.a, "g", "in", 0, 10, 0)
		r.after(0, 10)
		r.purge(input, 30, 20)
		r.purge(other, 30, 20)
		r.process(20)
		r.heard(input, 20)
		r.after(time.Second, 10)
		require.Empty(t, r.starts)
		r.reach[output] = CopyProgress{Copied: 1, Owned: true}
		r.after(time.Second, 10)
		require.Equal(t, map[partkey.Key]int64{input: 20}, r.starts)
	})
}

// An overtaken partition copies nothing until its start has passed.
func TestAPausedPartitionHoldsNoOvertakenOne(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newPipeline(t)
		r.bounds("in", 0, func(b *Bounds) { b.End, b.Position = 10, 10 })
		r.reach[input], r.reach[output] = CopyProgress{Copied: 10, Owned: true}, CopyProgress{State: Paused}
		r.purge(input, 30, 20)
		r.process(20)
		r.heard(input, 20)
		r.after(time.Second, 10)
		require.Equal(t, map[partkey.Key]int64{input: 20}, r.starts)
	})
}

func TestR9LogStartAtTheFailover(t *testing.T) {
	for name, x := range map[string]struct {
		change func(*groupRig, *Bounds)
		want   int64
	}{
		"the output is here":    {func(*groupRig, *Bounds) {}, 20},
		"the output is missing": {func(r *groupRig, _ *Bounds) { r.reach[output] = CopyProgress{State: FailedOver, FailoverID: 1} }, 0},
		"it is overtaken": {func(r *groupRig, b *Bounds) {
			b.End = 10
			b.Position = 10
			r.reach[input] = CopyProgress{Copied: 10, State: FailingOver, FailoverID: 1}
		}, 0},
		"the source is dead":  {func(r *groupRig, b *Bounds) { b.NextStart = 20; r.src.Close() }, 0},
		"it was paused":       {func(_ *groupRig, b *Bounds) { b.WasFetching = false }, 0},
		"it is another topic": {func(_ *groupRig, b *Bounds) { b.TopicID = [16]byte{1} }, 0},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *bubble.T) {
				r := newPipeline(t)
				r.process(20)
				r.purge(input, 30, 20)
				r.reach[input] = CopyProgress{Copied: 30, State: FailingOver, FailoverID: 1}
				r.reach[output] = CopyProgress{Copied: 1}
				final := FinalBounds(stoppedLog(t))
				final.WasFetching = true
				x.change(r, &final)
				r.s.waiting = []*lastSyncRequest{{bounds: map[partkey.Key]Bounds{input: final}, done: make(chan error, 1)}}
				r.s.runLastSyncs(t.Context())
				require.Equal(t, x.want, r.starts[input])
			})
		})
	}
}

func TestDeletedTopicHoldsNoGroup(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newPipeline(t)
		_, err := r.a.DeleteTopic(t.Context(), "out")
		require.NoError(t, err)
		r.commit(r.a, "g", "in", 0, 20, 0)
		r.reach[output] = CopyProgress{State: FailingOver, FailoverID: 1, Owned: true}
		require.Empty(t, r.switchOver(20).Behind)
	})
}

// A partition has been FAILED for long, while no group committed.
func TestFailedPartitionHoldsNoGroupAtTheFailover(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newPipeline(t)
		r.purge(output, 1, 0)
		r.reach[output] = CopyProgress{State: Stalled, Owned: true}
		r.after(time.Second, 10)
		r.after(stallLimit, 10)
		r.commit(r.a, "g", "in", 0, 20, 0)
		r.reach[output] = CopyProgress{State: FailingOver, FailoverID: 1, Owned: true}
		report := r.switchOver(20)
		require.Empty(t, report.Behind)
		require.Contains(t, report.Warnings[0], `partitions "out-0" have failed or are still catching up`)
	})
}
