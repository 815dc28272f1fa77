package overdue

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestAProducerWithTheSameIDChangesNothing(t *testing.T) {
	moved, local := Anonymous.With([]byte("moved")), Anonymous.With([]byte("local"))
	for _, owner := range []Owner{moved, Anonymous} {
		table, b := New(), Batch{Stream: Stream{Producer: 7}, Owner: owner, Sequence: 60}
		table.Add(b)
		table.End(local, 7, 0)
		require.False(t, table.Dropped(b))
		table.Passed(b.Stream, local, 1, 0)
		require.True(t, table.Has(b.Stream, 0, 60))
	}
}

func TestATransactionEndsAlsoInANoteWithoutOwners(t *testing.T) {
	owner := Anonymous.With([]byte("app"))
	for _, stored := range []Owner{owner, 0} {
		table, s := New(), Stream{Producer: 7}
		table.SetOthers([]Batch{{Stream: s, Owner: stored}})
		table.End(owner, 7, 0)
		require.True(t, table.Dropped(Batch{Stream: s, Owner: owner}))
	}
}
