package engine

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
)

// W11: clients of a front have seen the source's newest epoch, 1, raised.
func TestAStopGoesAboveTheEpochsOfAFront(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		_, b := examples(t)
		b.store.mu.Lock()
		b.store.switched.Seq, b.store.switched.Raise = 1, 50
		b.store.mu.Unlock()
		b.stopped()
		require.Greater(t, b.shownEpoch(), int32(51))
	})
}

func TestAStopWritesNothingThatAnOlderInstanceCantRead(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		for _, older := range []bool{false, true} {
			_, b := examples(t)
			b.store.mu.Lock()
			b.store.older = older
			b.store.mu.Unlock()
			require.Equal(t, older, b.stopped().Left.Heard.IsZero())
		}
	})
}

// Others implement only Store.
func TestABareStoreGetsTheRecordWithoutItsNote(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		_, b := examples(t)
		b.stop()
		bare, next := extendStore(struct{ Store }{b.store}), *b.rec()
		next.StateEpoch++
		require.NoError(t, bare.PutWithNotes(t.Context(), &next, &ledger.Note{}))
		require.Equal(t, next.StateEpoch, b.rec().StateEpoch)
		require.Empty(t, b.store.notes)
	})
}
