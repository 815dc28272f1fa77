package groups

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
)

var input, output = partkey.Of("in", 0), partkey.Of("out", 0)

// newPipeline is a group "g" that reads "in" and writes "out". It is in step at 10.
func newPipeline(t testing.TB) *groupRig {
	r := newGroupRig(t, 1, "in", "out")
	r.reach = map[partkey.Key]CopyProgress{input: {Owned: true}, output: {Owned: true}}
	r.commit(r.a, "g", "in", 0, 10, 0)
	r.after(0, 10)
	return r
}

// process writes one record of output, commits, and lets the sync read that.
func (r *groupRig) process(offset int64) {
	require.NoError(r.t, fakeClient(r.t, r.src).ProduceSync(r.t.Context(), &kgo.Record{Topic: "out"}).FirstErr())
	r.commit(r.a, "g", "in", 0, offset, 0)
	r.cycle()
}

// after lets time pass, runs a cycle with its chores, and checks the group's offset here.
func (r *groupRig) after(d time.Duration, want int64) {
	r.t.Helper()
	r.clock = r.clock.Add(d)
	r.cycle()
	r.s.handleSyncRequests(r.t.Context())
	r.s.writePending(r.t.Context())
	r.s.updateHealth()
	at, _ := r.here("g", "in", 0)
	require.Equal(r.t, want, at)
}

func TestR9OffsetsWaitForOutput(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newPipeline(t)
		for i := range int64(6) {
			r.process(20 + i)
		}
		r.after(time.Minute, 10)
		require.Len(t, r.s.barrier.rounds, maxRounds)
		require.Equal(t, OutputBehind, r.state("g", "in", 0).Reason)
		require.Contains(t, r.warnings, `waited 1m0s for partitions "out-0"`)
		for _, step := range [][2]int64{{1, 20}, {2, 21}, {5, 22}, {6, 25}} {
			r.reach[output] = CopyProgress{Copied: step[0], Owned: true}
			r.after(time.Second, step[1])
		}
		require.Empty(t, r.warnings)
	})
}

func TestR9OffsetsWaitForAPausedOutput(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newPipeline(t)
		r.reach[output] = CopyProgress{State: Rebuilding} // it is excused when the pause begins
		r.after(time.Second, 10)
		r.reach[output] = CopyProgress{State: Paused}
		r.commit(r.a, "g", "in", 0, 15, 0)
		r.after(time.Second, 15) // a paused partition that lacks nothing holds nobody
		r.process(20)
		for range 3 {
			r.after(StuckLimit, 15)
		}
		require.Contains(t, r.warnings, "until it is resumed: `lockstep resume --topic out`")

		r.reach[output] = CopyProgress{} // resumed, and still behind
		r.after(time.Minute, 15)
		require.NotContains(t, r.warnings, "resume")
		r.reach[output] = CopyProgress{Copied: 1}
		r.after(time.Second, 20)
		require.Empty(t, r.warnings)
	})
}

func TestAPausedTopicThatTheSourceHasDeletedHoldsNoGroup(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newPipeline(t)
		r.reach[output] = CopyProgress{State: Paused}
		r.process(20)
		_, err := r.a.DeleteTopic(t.Context(), "out")
		require.NoError(t, err)
		r.cycle()
		r.clock = r.clock.Add(time.Second)
		r.cycle()
		r.after(stallLimit, 20)
	})
}

func TestR9RebuiltAndFailedPartitions(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newPipeline(t)
		r.process(20)
		r.reach[output] = CopyProgress{State: Rebuilding}
		r.after(time.Second, 20)
		require.Contains(t, r.warnings, `partitions "out-0" have failed or are still catching up`)

		r.reach[output] = CopyProgress{} // rebuilt, and still behind
		r.process(30)
		r.after(time.Second, 30)
		r.reach[output] = CopyProgress{Copied: 2}
		r.after(time.Second, 30)
		require.Empty(t, r.warnings)

		r.reach[output] = CopyProgress{Copied: 2, State: Stalled}
		r.process(40)
		r.after(stallLimit-time.Second, 30)
		r.reach[output] = CopyProgress{Copied: 2} // a retry without progress
		r.after(time.Second, 40)

		r.reach[output] = CopyProgress{Copied: 3}
		r.after(time.Second, 40)
		r.process(50)
		r.after(StuckLimit-time.Second, 40)
		r.after(time.Second, 50)
	})
}

func TestR9DeadSourceExcusesNothing(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newPipeline(t)
		r.process(20)
		r.src.Close()
		r.reach[output] = CopyProgress{State: Stalled}
		for range 3 {
			r.clock = r.clock.Add(stallLimit)
			require.Error(t, r.s.cycle(t.Context(), false))
		}
		rep := r.stop()
		require.False(t, rep.AllRead)
		require.False(t, rep.ReadUntil.IsZero())
		require.Len(t, rep.Behind, 1)
		require.EqualValues(t, 10, rep.Behind[0].Destination)
		require.EqualValues(t, 20, rep.Behind[0].Blocked.Offset)
	})
}

func TestR9PartitionOfAnotherInstance(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newPipeline(t)
		r.reach[output] = CopyProgress{StateEpoch: 7}
		r.process(20)
		r.put(progressNote.New("m/3", publishedProgress{"out": {0: {1, 6}}})) // from before a take-over
		r.after(time.Second, 10)
		r.put(progressNote.New("m/3", publishedProgress{"out": {0: {1, 7}}}))
		r.after(0, 20)
	})
}

func (r *groupRig) put(n *ledger.Note) { require.NoError(r.t, r.s.putNotes(r.t.Context(), n)) }

func TestTheWarningOfAnExemptPartitionEndsWithItsSubject(t *testing.T) {
	for name, end := range map[string]func(*groupRig){
		"the last group is deleted": func(r *groupRig) {
			_, err := r.a.DeleteGroup(r.t.Context(), "g")
			require.NoError(r.t, err)
		},
		"the partition is no longer mirrored": func(r *groupRig) { delete(r.reach, output) },
	} {
		bubble.Sub(t, name, func(t *bubble.T) {
			r := newPipeline(t)
			r.process(20)
			r.reach[output] = CopyProgress{State: Rebuilding}
			r.after(time.Second, 20)
			require.Contains(t, r.warnings, "still catching up")

			end(r)
			for range 3 {
				r.clock = r.clock.Add(time.Minute)
				r.cycle()
			}
			r.s.updateHealth()
			require.Empty(t, r.warnings)
		})
	}
}

func TestANewPartitionIsWarnedOfOnlyIfItsFirstCopyLasts(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newPipeline(t)
		delete(r.reach, output)
		r.after(time.Minute, 10)
		r.reach[output] = CopyProgress{Stored: -1}
		r.clock = r.clock.Add(time.Minute)
		r.process(20)
		r.after(time.Second, 20)
		require.Empty(t, r.warnings)
		r.after(newPartitionTime, 20)
		require.Contains(t, r.warnings, "still catching up")
	})
}
