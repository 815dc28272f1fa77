package coalesce

import (
	"context"
	"io"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestWaitingCallersShareTheNextRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var l Batcher[string, int]
		sizes := make(chan int)
		send := func(_ context.Context, items ...int) error {
			sizes <- len(items)
			if len(items) > 1 {
				return io.EOF
			}
			return nil
		}
		var wg sync.WaitGroup
		defer wg.Wait()
		wg.Go(func() { assert.NoError(t, l.Do(t.Context(), "a", 0, send)) })
		synctest.Wait()
		for i := range maxItems + 20 {
			wg.Go(func() { assert.ErrorIs(t, l.Do(t.Context(), "a", i, send), io.EOF) })
		}
		synctest.Wait()
		gone, cancel := context.WithCancel(t.Context())
		cancel()
		assert.ErrorIs(t, l.Do(gone, "a", 0, send), context.Canceled)
		assert.NoError(t, l.Do(t.Context(), "b", 0, func(context.Context, ...int) error { return nil }), "another line doesn't wait")
		require.Equal(t, []int{1, maxItems, 20}, []int{<-sizes, <-sizes, <-sizes})
	})
}
