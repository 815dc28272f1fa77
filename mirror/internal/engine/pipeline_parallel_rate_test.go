//go:build !race

package engine

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/network/tcpwindow"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
)

// The race detector takes over six minutes for these 2.2 GB. It sees the ranges in the other tests.
func TestABacklogFillsADistantLink(t *testing.T) {
	for _, c := range []struct {
		parts        int32
		batch, times int
		runs         int // the median counts; where many readers compete for memory, the order of goroutines can halve one run's rate
	}{
		{1, 16_000, 8, 1},
		{1, 128_000, 8, 1},
		{1, 800_000, 8, 1},
		{6, 50_000, 16, 1},
		{14, 128_000, 16, 5},
		{100, 128_000, 17, 1},
		{40, 600_000, 10, 1},
	} {
		var rates []int
		for range c.runs {
			bubble.Sub(t, fmt.Sprint(c), func(t *bubble.T) {
				r := newFarRig(t, c.parts, c.batch, 200e6)
				r.start()
				r.copies(0.3)
				rates = append(rates, r.copies(0.8))
				r.copies(1)
				require.Less(t, t.Net.Carried("test", "far"), r.backlog*11/10)
				require.LessOrEqual(t, r.open, 80)
				if c.batch != 128_000 || c.parts == 100 { // a range of one such batch fits into the TCP window
					require.InEpsilon(t, tcpwindow.Stock, r.window.Bytes, 0.2)
				}
				time.Sleep(2 * time.Minute)
				require.LessOrEqual(t, t.Net.Connections("far", "test"), min(int(c.parts), 16)+2)
			})
		}
		slices.Sort(rates)
		if len(rates) > 0 { // -run may have left the case out
			require.Greater(t, rates[len(rates)/2], c.times*oneConnection, "%v", c)
		}
	}
}
