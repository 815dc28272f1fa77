package overdue

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestAProducerWithTheSameIDChangesNothing(t *testing.T) {
	moved, local := Anonymous.With([]byte("moved")), Anonymous.With([]byte("local"))
	for _, owner := range []TxnIDHash{moved, Anonymous} {
		table, b := New(), Batch{Stream: Stream{Producer: 7}, Owner: owner, Sequence: 60}
		table.Add(b)
		table.End(local, 7, 0, time.Now())
		require.False(t, table.Dropped(b))
		table.Passed(b.Stream, local, 1, 0)
		require.True(t, table.Has(b.Stream, 0, 60))
	}
}

func TestATransactionEndsAlsoInANoteWithoutOwners(t *testing.T) {
	owner := Anonymous.With([]byte("app"))
	for _, stored := range []TxnIDHash{owner, 0} {
		table, s := New(), Stream{Producer: 7}
		table.SetOthers([]Batch{{Stream: s, Owner: stored}})
		table.End(owner, 7, 0, time.Now())
		require.True(t, table.Dropped(Batch{Stream: s, Owner: owner}))
	}
}

func TestALateAnswerEndsOnlyItsOwnTransaction(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		table, came := New(), time.Now()
		noted := func(partition int32, after time.Duration) Batch {
			return Batch{Stream: Stream{Producer: 7, Partition: partition}, At: came.Add(after).Unix()}
		}
		byAFastClock := noted(0, time.Minute)
		toldLate := noted(1, -time.Second)
		next := noted(2, After)
		time.Sleep(After / 2)
		table.SetOthers([]Batch{byAFastClock})
		time.Sleep(After)
		table.SetOthers([]Batch{byAFastClock, toldLate, next})
		table.End(Anonymous, 7, 0, came)
		require.True(t, table.Dropped(byAFastClock))
		require.True(t, table.Dropped(toldLate))
		require.False(t, table.Dropped(next))
	})
}
