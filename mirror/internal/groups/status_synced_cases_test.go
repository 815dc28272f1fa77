package groups

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
)

// turn runs one ordinary cycle after some time, and returns up to when the sync then vouches for commits.
func (r *groupRig) turn(after time.Duration) time.Time {
	r.t.Helper()
	r.clock = r.clock.Add(after)
	// kfake has no offsets topic, so the feed is always at its end.
	r.s.feed.progress = feedProgress{endsReadAt: r.clock, through: r.clock}
	before := r.s.contact.readUntil
	require.NoError(r.t, r.s.cycle(r.t.Context(), false))
	r.s.updateSafeTime(before, nil)
	return r.s.SyncedUntil().Safe
}

// vouchesOnlyOnceHere commits for groups, and checks that the sync vouches for that time soon, but not before their
// offsets are here. tell stands for what the feed does about the commits.
func (r *groupRig) vouchesOnlyOnceHere(tell func(), groups ...string) {
	r.t.Helper()
	committed := r.clock
	for _, g := range groups {
		r.commit(r.a, g, "t", 0, 7, 0)
	}
	tell()
	for range 2 * time.Second / cycleInterval {
		if r.turn(cycleInterval).After(committed) {
			for _, g := range groups {
				require.EqualValues(r.t, 7, r.state(g, "t", 0).DestinationOffset, g)
			}
			return
		}
	}
	r.t.Fatal("the sync has not vouched for the commits")
}

// Polling finds a new group only in the next listing, however lately the source has responded to other requests.
func TestANewGroupIsNotVouchedForUnlisted(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newGroupRig(t, 1, "t")
		r.turn(0)
		r.s.plan.again = true // a new partition moves the listings out of step with the greetings
		r.turn(3 * cycleInterval)
		r.vouchesOnlyOnceHere(func() {}, "new")
	})
}

// The records of a commit may arrive after the cycle has looked at the partition's end.
func TestAnOffsetThatWasLoweredToAnOldEndIsNotVouchedFor(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newGroupRig(t, 1, "t")
		r.commit(r.a, "g", "t", 0, 1000, 0)
		r.turn(0)
		r.turn(time.Second)
		require.False(t, r.turn(time.Second).IsZero())

		committed := r.clock
		r.commit(r.a, "g", "t", 0, 1003, 0)
		safe := r.turn(time.Second)
		require.EqualValues(t, 1000, r.state("g", "t", 0).DestinationOffset)
		require.False(t, safe.After(committed))

		r.bounds("t", 0, func(b *Bounds) { b.End, b.Position = 1003, 1003 })
		safe = r.turn(time.Second)
		require.EqualValues(t, 1003, r.state("g", "t", 0).DestinationOffset)
		require.True(t, safe.After(committed))

		committed = r.clock
		r.commit(r.a, "g", "t", 0, 5000, 0)
		r.turn(time.Second)
		require.True(t, r.turn(time.Second).After(committed), "a commit beyond the source's end holds the time for one cycle only")
	})
}

// The verdict doesn't name a partition that is recovering, so the time must not pass its offsets.
func TestAnOffsetOfARecoveringPartitionIsNotVouchedFor(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newGroupRig(t, 2, "t")
		r.commit(r.a, "g", "t", 0, 5, 0)
		r.turn(0)
		r.turn(time.Second)
		require.False(t, r.turn(time.Second).IsZero())

		k := partkey.Of("t", 0)
		ready := r.looks[k]
		r.looks[k] = PartitionView{Why: NotReady}
		idle := r.clock
		require.True(t, r.turn(time.Second).After(idle), "nothing waits for the partition")

		committed := r.clock
		r.commit(r.a, "g", "t", 0, 7, 0)
		for range 3 {
			require.False(t, r.turn(time.Second).After(committed))
		}

		r.looks[k] = ready
		require.True(t, r.turn(time.Second).After(committed))
		require.EqualValues(t, 7, r.state("g", "t", 0).DestinationOffset)
	})
}

// After a switch, the way back takes up its partitions one by one.
func TestAnOffsetOfAPartitionThatIsMirroredAgainIsNotVouchedFor(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newGroupRig(t, 2, "t")
		r.commit(r.a, "g", "t", 0, 5, 0)
		r.turn(0)
		r.turn(time.Second)

		k := partkey.Of("t", 0)
		ready := r.looks[k]
		r.looks[k] = PartitionView{Bounds: FailedOverBounds(ready.Bounds.Log, ready.Bounds.End), Why: Stopped}
		r.turn(time.Second)
		committed := r.clock
		r.commit(r.a, "g", "t", 0, 7, 0)
		require.True(t, r.turn(time.Second).After(committed), "the source's commits don't count for a stopped partition")

		r.looks[k] = PartitionView{Why: NotReady}
		for range 3 {
			require.False(t, r.turn(time.Second).After(committed))
		}

		r.looks[k] = ready
		r.turn(time.Second)
		require.True(t, r.turn(time.Second).After(committed))
		require.EqualValues(t, 7, r.state("g", "t", 0).DestinationOffset)
	})
}

func TestAGapIsNotVouchedForUntilItsSweepEnds(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newGroupRig(t, 1, "t")
		r.s.feed.running.Store(true)
		groups := []string{"a", "b", "c"}
		for _, g := range groups {
			r.commit(r.a, g, "t", 0, 1, 0)
		}
		r.turn(0)
		r.vouchesOnlyOnceHere(func() {
			for _, g := range groups {
				r.s.plan.getOrAdd(g).offsets = sweepBudget
			}
			r.s.feed.gap.Store(true)
		}, groups...)
	})
}

func TestHintsThatWaitAreNotVouchedFor(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newGroupRig(t, 1, "t")
		r.s.feed.running.Store(true)
		r.turn(0)
		var groups []string
		var records []*kgo.Record
		for i := range groupsAtOnce + 1 {
			groups = append(groups, fmt.Sprint("g", i))
			records = append(records, commitRecord(groups[i], "t", 7))
		}
		r.vouchesOnlyOnceHere(func() { r.s.addHints(records, openCommits{}) }, groups...)
	})
}

func TestATransactionFromBeforeTheFeedIsFound(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newGroupRig(t, 1, "t")
		r.s.feed.running.Store(true)
		r.turn(0)
		marker := &kgo.Record{Attrs: kgo.NewRecordAttrs(kgo.RecordAttrsOpts{Transactional: true, Control: true})}
		r.vouchesOnlyOnceHere(func() { r.s.addHints([]*kgo.Record{marker}, openCommits{}) }, "g")

		same := commitRecord("g", "t", 7)
		same.Attrs = kgo.NewRecordAttrs(kgo.RecordAttrsOpts{Transactional: true})
		r.s.addHints([]*kgo.Record{same, marker}, openCommits{})
		require.False(t, r.s.feed.gap.Load(), "a transaction that the feed has seen whole needs no sweep")
	})
}

// A share group commits nothing to the offsets topic, so only a listing finds a new one.
func TestANewShareGroupCausesAListing(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newGroupRig(t, 1, "t")
		r.s.feed.running.Store(true)
		r.turn(0)
		r.vouchesOnlyOnceHere(func() { r.s.addHints([]*kgo.Record{{Key: []byte{0, 15, 0, 1, 's'}}}, openCommits{}) }, "s")
	})
}
