package mirror

import (
	"context"
	"io"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

func TestNotesOfAStopShareTheirWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var q noteQueue
		sizes := make(chan int)
		write := func(_ context.Context, notes ...*ledger.Note) error {
			if sizes <- len(notes); len(notes) > 1 {
				return io.EOF
			}
			return nil
		}
		var wg sync.WaitGroup
		defer wg.Wait()
		wg.Go(func() { assert.NoError(t, q.put(t.Context(), &ledger.Note{}, write)) })
		synctest.Wait()
		for range 20 {
			wg.Go(func() { assert.ErrorIs(t, q.put(t.Context(), &ledger.Note{}, write), io.EOF) })
		}
		synctest.Wait()
		require.Equal(t, []int{1, 20}, []int{<-sizes, <-sizes})
	})
}
