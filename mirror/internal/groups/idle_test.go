package groups

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
)

func TestIdleCyclesDoNotLookAtPartitions(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newGroupRig(t, 1, "t")
		var entries, moves uint64
		reach, reached := r.s.o.Progress, 0
		r.s.o.Versions = func() (LedgerVersion, uint64) { return LedgerVersion{Changes: entries}, moves }
		r.s.o.Progress = func() map[partkey.Key]CopyProgress { reached++; return reach() }
		r.reach = map[partkey.Key]CopyProgress{partkey.Of("t", 0): {Copied: 1000, Owned: true}}
		r.commit(r.a, "g", "t", 0, 5, 0)
		r.cycle()
		r.s.o.Changed = func() map[partkey.Key]PartitionView { return map[partkey.Key]PartitionView{} }
		looked := r.looked

		r.commit(r.a, "g", "t", 0, 6, 0)
		r.cycle()
		at, _ := r.here("g", "t", 0)
		require.EqualValues(t, 6, at, "a commit is carried over although its partition has not changed")

		for i := range 5000 {
			r.reach[partkey.Of(fmt.Sprint("stopped-", i), 0)] = CopyProgress{State: FailedOver}
		}
		reaches := func() bool {
			before := reached
			r.clock = r.clock.Add(retryPause)
			require.NoError(t, r.s.cycle(t.Context(), false))
			return reached > before
		}
		reaches()
		reaches() // the rest's length follows from the partitions of the look before
		require.False(t, reaches())
		moves++
		require.False(t, reaches())
		entries++
		require.True(t, reaches())
		require.False(t, reaches())
		r.clock = r.clock.Add(time.Minute)
		require.True(t, reaches())
		require.Equal(t, looked, r.looked)
	})
}
