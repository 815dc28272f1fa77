package backoff

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestSleepEndsWithItsContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		began := time.Now()
		require.True(t, Sleep(ctx, time.Second))
		require.Equal(t, time.Second, time.Since(began))
		require.False(t, Sleep(ctx, time.Hour))
		require.Equal(t, 3*time.Second, time.Since(began))
		require.False(t, Sleep(ctx, 0), "a loop without a pause ends too")
	})
}

func TestPausesDoubleUpToTheMost(t *testing.T) {
	p := New(3, 20)
	for _, want := range []time.Duration{3, 6, 12, 20, 20} {
		require.Equal(t, want, p.Next())
	}
	for range 200 {
		require.EqualValues(t, 20, p.Next(), "it never overflows")
	}
	p.Reset()
	require.EqualValues(t, 3, p.Next())
	require.Equal(t, time.Second, Doubled(-1, time.Second, time.Hour))
	require.Equal(t, []time.Duration{3, 6, 20}, []time.Duration{After(0, 3, 20), After(3, 3, 20), After(12, 3, 20)})
	require.Equal(t, time.Second, Doubled(0, time.Hour, time.Second))
}

func TestSpreadOnlyShortens(t *testing.T) {
	seen := map[time.Duration]bool{}
	for range 1000 {
		seen[Jitter(10, 5)] = true
	}
	require.Equal(t, map[time.Duration]bool{8: true, 9: true, 10: true}, seen)
	require.Zero(t, Jitter(0, 2))
}
