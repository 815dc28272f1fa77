package exposure

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

func at(second int) time.Time { return time.Unix(int64(1000+second), 0) }

// A mirror that never catches up, but stays 3 s behind, loses 3 s.
func TestSteadyLag(t *testing.T) {
	var m Meter
	require.Zero(t, m.SafeTime(0))
	for s := 3; s < 500; s++ {
		m.ObserveWatermark(int64(10*s), at(s), int64(10*(s-3)))
	}
	require.Equal(t, at(496), m.SafeTime(4960))
	require.Equal(t, at(499), m.SafeTime(4990))
	require.Zero(t, m.SafeTime(100), "the destination has lost its tail")
	require.True(t, m.FellBack(100))
	require.False(t, m.FellBack(4960))
	m.ObserveWatermark(7, at(600), 4990)
	require.Equal(t, at(499), m.SafeTime(4990), "a source with a shorter log vouches for nothing")
}

// No missing record was acknowledged before the time that Safe returns.
func TestSafeNeverFlatters(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var m Meter
		var acked []time.Time
		position, pace := 0, rapid.IntRange(0, 6).Draw(t, "pace")
		for s := range 200 {
			for range rapid.IntRange(0, 3).Draw(t, "written") {
				acked = append(acked, at(s))
			}
			m.ObserveWatermark(int64(len(acked)), at(s), int64(position))
			position = min(position+rapid.IntRange(0, pace).Draw(t, "mirrored"), len(acked))
			safe := m.SafeTime(int64(position))
			if position == len(acked) {
				require.Equal(t, at(s), safe)
			} else {
				require.False(t, acked[position].Before(safe))
			}
			require.LessOrEqual(t, len(m.samples), maxSamples)
		}
	})
}

func TestRate(t *testing.T) {
	var m Meter
	require.Equal(t, []float64{-1, -1, 250}, []float64{m.Rate(100, at(0)), m.Rate(200, at(1)), m.Rate(1100, at(4))})
}
