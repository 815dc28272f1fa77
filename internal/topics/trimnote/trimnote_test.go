package trimnote

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

func TestStart(t *testing.T) {
	then := ledger.PartitionState{TopicID: ledger.ID{1}, CutAt: 4}
	trim := Of(&then, 30, 20)
	for name, c := range map[string]struct {
		change                  func(*ledger.PartitionState)
		physical, derived, want int64
	}{
		"in a hole":                     {physical: 20, derived: 500, want: 30},
		"before the broker has deleted": {physical: 0, derived: 0, want: 30},
		"retention has passed it":       {physical: 21, derived: 501, want: 501},
		"the source has deleted more":   {func(r *ledger.PartitionState) { r.Log.Start = 40 }, 20, 500, 40},
		"a cut above it":                {func(r *ledger.PartitionState) { r.CutAt = 9 }, 20, 500, 30},
		"a cut below it hides nothing":  {func(r *ledger.PartitionState) { r.CutAt = 9 }, 20, 25, 25},
		"another topic of that name":    {func(r *ledger.PartitionState) { r.TopicID = ledger.ID{2} }, 0, 0, 0},
	} {
		now := then
		if c.change != nil {
			c.change(&now)
		}
		require.Equal(t, c.want, trim.Start(&now, c.physical, c.derived), name)
	}
	require.EqualValues(t, 7, (*Trim)(nil).Start(&then, 0, 7))
}
