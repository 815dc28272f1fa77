//go:build !race

package engine

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/network/tcpwindow"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
)

// The race detector takes six minutes for these 1.4 GB. It sees the ranges in the other tests.
func TestABacklogFillsADistantLink(t *testing.T) {
	for _, c := range []struct {
		parts        int32
		batch, times int
	}{{1, 16_000, 8}, {1, 128_000, 8}, {1, 800_000, 8}, {6, 50_000, 16}, {14, 128_000, 16}, {100, 128_000, 17}, {40, 600_000, 10}} {
		bubble.Sub(t, fmt.Sprint(c), func(t *bubble.T) {
			r := newFarRig(t, c.parts, c.batch, 200e6)
			r.start()
			r.copies(0.3)
			require.Greater(t, r.copies(0.8), c.times*oneConnection)
			r.copies(1)
			require.Less(t, t.Net.Carried("test", "far"), r.backlog*11/10)
			require.LessOrEqual(t, r.open, 80)
			if c.batch != 128_000 || c.parts == 100 { // a range of one such batch fits into the window
				require.InEpsilon(t, tcpwindow.Stock, r.window.Bytes, 0.2)
			}
			time.Sleep(2 * time.Minute)
			require.LessOrEqual(t, t.Net.Connections("far", "test"), min(int(c.parts), 16)+2)
		})
	}
}
