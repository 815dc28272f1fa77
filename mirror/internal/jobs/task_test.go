package jobs

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
)

func TestATaskRunsOnlyWhileItHasWork(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var crew Runner
		runs := 0
		busy := false
		finish := make(chan struct{})
		task := crew.Add(func(ctx context.Context) {
			runs++
			select {
			case <-finish:
			case <-ctx.Done():
			}
		}, func(b bool) { busy = b })
		is := func(n int, working bool) {
			t.Helper()
			synctest.Wait()
			require.Equal(t, []any{n, working}, []any{runs, busy})
		}
		task.Wake()
		is(0, true)
		go crew.Run(t.Context())
		is(1, true)
		task.Wake()
		task.Wake()
		is(1, true)
		finish <- struct{}{}
		is(2, true)
		finish <- struct{}{}
		is(2, false)
		require.Nil(t, task.done, "no goroutine is left")
		task.Wake()
		is(3, true)
		task.End()
		task.Wake()
		is(3, false)
	})
}
