package link

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestLossCountsPacketsOfTheRealSize(t *testing.T) {
	for _, segments := range []int{1, 10} {
		d, lost := newDirection(1), 0
		for range 1_000_000 / segments {
			if _, arrives := d.pass(segments*segmentBytes, Faults{Loss: 0.001}, 0, time.Time{}); !arrives {
				lost++
			}
		}
		require.InDelta(t, 1000, lost, 100, "%d segments at once", segments)
	}
}

func TestPacketsQueueForARoundTripAtMost(t *testing.T) {
	const delay = 50 * time.Millisecond
	d, now := newDirection(1), time.Now()
	onePerMilli := Faults{BytesPerSecond: 1500 * 1000}
	for i := range 200 {
		due, arrives := d.pass(segmentBytes, onePerMilli, delay, now)
		require.Equal(t, i <= 100, arrives, "packet %d", i)
		if arrives {
			require.WithinDuration(t, now.Add(delay+time.Duration(i+1)*time.Millisecond), due, time.Microsecond)
		}
	}
}
