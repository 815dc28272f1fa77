package groups

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
)

func TestIdleCyclesDoNotLookAtPartitions(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newGroupRig(t, 1, "t")
		var moves uint64
		r.s.o.Moves = func() uint64 { return moves }
		r.reach = map[partkey.Key]Reach{partkey.Of("t", 0): {InHand: 1000, Mine: true}}
		looks := func() bool {
			before := r.looked
			require.NoError(t, r.s.cycle(t.Context(), false))
			return r.looked > before
		}
		r.commit(r.a, "g", "t", 0, 5, 0)
		r.cycle()
		looks() // closes the group
		require.False(t, looks())

		moves++
		require.True(t, looks())
		require.False(t, looks())
		r.clock = r.clock.Add(restLimit)
		require.True(t, looks())
		require.False(t, looks())

		r.commit(r.a, "g", "t", 0, 6, 0)
		require.True(t, looks())
		at, _ := r.here("g", "t", 0)
		require.EqualValues(t, 6, at, "the cycle that reads a commit carries it over")
	})
}
