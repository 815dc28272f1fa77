package pipeline

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
)

func TestMemoryBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := &Memory{Limit: 1000}
		require.NoError(t, m.acquire(t.Context(), 5000)) // larger than all: let in alone
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		require.ErrorIs(t, m.acquire(ctx, 1), context.DeadlineExceeded)
		m.add(-5000)
		require.Zero(t, m.Used())

		require.NoError(t, m.acquire(t.Context(), 600))
		var got []int
		wait := func(n int64) {
			go func() {
				if m.acquire(t.Context(), n) == nil {
					got = append(got, int(n))
				}
			}()
			synctest.Wait()
		}
		wait(500)
		wait(100)
		require.Empty(t, got, "first come, first served: the small one waits behind the large one")
		m.add(300)
		require.Equal(t, int64(900), m.Used(), "what is made of what is there waits for nobody")
		m.add(-350)
		synctest.Wait()
		require.Empty(t, got)
		m.add(-50)
		synctest.Wait()
		require.Equal(t, []int{500}, got)
		m.add(-100)
		synctest.Wait()
		require.Equal(t, []int{500, 100}, got)
		require.Equal(t, int64(1000), m.Used())

		// Who gives up lets those behind it go on.
		ctx, cancel = context.WithCancel(t.Context())
		left := make(chan error, 1)
		go func() { left <- m.acquire(ctx, 900) }()
		synctest.Wait()
		m.add(-10)
		wait(10)
		require.Len(t, got, 2)
		cancel()
		require.ErrorIs(t, <-left, context.Canceled)
		synctest.Wait()
		require.Equal(t, []int{500, 100, 10}, got)
		require.Zero(t, m.Waiting())
	})
}

// A buffer counts with what it pins, also when it is an idle one that is larger.
func TestMemoryCountsWhatIsPinned(t *testing.T) {
	m, pool := &Memory{Limit: 64 << 20}, &kconn.Pool{}
	b, err := m.get(t.Context(), pool, 190<<10)
	require.NoError(t, err)
	require.Equal(t, int64(b.Cap()), m.Used())
	b.Retain()
	b.Release()
	require.Equal(t, int64(b.Cap()), m.Used())
	b.Release()
	require.Zero(t, m.Used())
	c := m.getNoWait(pool, 100<<10)
	require.Same(t, b, c)
	require.Equal(t, int64(c.Cap()), m.Used())
	c.Release()
	require.Zero(t, m.Used())
}
