package groups

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
)

// The copy begins at offset 500, and the source still has the offsets from 100 on.
func TestAGroupBeforeTheCopysStartIsNamed(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r, k := newGroupRig(t, 1, "t"), partkey.Of("t", 0)
		b := r.looks[k].Bounds
		b.Start, b.Omitted = 500, 400
		r.looks[k] = PartitionView{Bounds: b}
		r.commit(r.a, "slow", "t", 0, 300, -1)
		r.commit(r.a, "stale", "t", 0, 20, -1)
		r.commit(r.a, "quick", "t", 0, 500, -1)
		r.cycle()
		slow := r.state("slow", "t", 0)
		require.EqualValues(t, 500, slow.DestinationOffset, "without an offset it would be reset, perhaps to the end")
		require.Equal(t, BeforeBegin, slow.Reason)
		require.Equal(t, "has not read 200 records that the copy lacks", slow.Error)
		require.Equal(t, Synced, r.state("quick", "t", 0).Reason)
		troubles := r.s.Troubles()
		require.Len(t, troubles, 1)
		require.True(t, troubles[0].Blocks)
		require.Equal(t, "2 groups would skip 600 records of t-0", troubles[0].Title)
		row, listed := r.s.reportRow(r.s.groups["slow"], &r.s.groups["slow"].entries[0])
		require.True(t, listed, "a stop reports it")
		require.Equal(t, "before_begin", row.State)
		require.Zero(t, row.Skips, "it can't be set back")

		r.commit(r.a, "slow", "t", 0, 600, -1)
		r.commit(r.a, "stale", "t", 0, 500, -1)
		r.cycle()
		require.Empty(t, r.s.Troubles())
	})
}
