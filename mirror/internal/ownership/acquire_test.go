package ownership

import (
	"context"
	"log/slog"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// M20: what is being handed over is not acquired again, and what is given up is
// over before its end is told.
func TestTakesAndHandOver(t *testing.T) {
	handing := map[int32]bool{2: true}
	var asked atomic.Int32
	x := &Acquirer{
		acquire: func(ctx context.Context, _ int32) error {
			asked.Add(1)
			<-ctx.Done()
			return ctx.Err()
		},
		mayAcquire: func(n int32) bool { return !handing[n] },
		log:        slog.New(slog.DiscardHandler), Acquired: make(chan struct{}, 1), running: map[int32]*acquisition{},
	}
	defer x.Close()
	for range 2 { // the second time they are at it
		for n := range int32(3) {
			x.Begin(t.Context(), n)
		}
	}
	require.Equal(t, 2, x.Running())
	require.Eventually(t, func() bool { return asked.Load() == 2 }, time.Minute, 2*time.Millisecond, "both")
	x.Cancel(func(n int32) bool { return n == 1 })
	require.Equal(t, 1, x.Running())
	require.Empty(t, x.Acquired, "nothing was acquired")
}
