package exposure

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestPace(t *testing.T) {
	var m Meter
	see := func(second, position, lag int64) Pace {
		return m.Pace(Observation{At: time.Unix(1e9+second, 0), Position: position, Lag: lag, Bytes: 1000 * position})
	}
	require.Zero(t, see(0, 0, 0))
	require.Zero(t, see(600, 0, 0))
	require.Zero(t, see(605, 0, 4000), "idle time is no standstill")
	require.Equal(t, Pace{Bytes: 20_000, Offsets: 20, Gain: 40}, see(610, 200, 3800))
	require.Equal(t, Pace{
		Bytes:      12_500,
		Offsets:    12.5,
		Gain:       0,
		StalledFor: 6 * time.Second,
	}, see(616, 200, 4000), "the pause of a quota lowers the rate only a little")
	see(630, 200, 4000)
	require.Equal(t, Pace{Gain: -10, StalledFor: 50 * time.Second}, see(660, 200, 4300), "an old burst is forgotten")
	require.Zero(t, see(665, 100, 4400), "a log that was cut begins anew")
	require.Zero(t, see(670, 4500, 0))
	see(675, 4500, 100)
	m.ResetPace()
	require.Zero(t, see(900, 4500, 9000), "a pause is no standstill")
	require.Equal(t, Pace{Bytes: 100_000, Offsets: 100, Gain: 100}, see(910, 5500, 8000))
}
