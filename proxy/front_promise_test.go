package proxy

import (
	"os"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
)

// In these tests nothing shuts the front, as in the first moments of a process that was frozen.

func TestW48ARequestWaitsWhileTheInstanceMayBeForgotten(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r, c := openFront(t)
		var silent atomic.Bool
		r.ServeWhile(func() bool { return !silent.Load() })
		silent.Store(true)
		c.send(request(keyHeartbeat, 0, 3, nil, nil))
		c.hears(3, "source")

		c.send(produceFrame(4, -1))
		require.NoError(t, c.SetReadDeadline(time.Now().Add(time.Second)))
		_, err := c.r.Peek(1)
		require.ErrorIs(t, err, os.ErrDeadlineExceeded)

		silent.Store(false)
		require.NoError(t, c.SetReadDeadline(time.Now().Add(time.Second)))
		c.hears(4, "source")
	})
}

func TestW48ALateResponseReachesNoClient(t *testing.T) {
	for name, frame := range map[string][]byte{"a write": produceFrame(slow, -1), "a fetch": fetchFrame(slow)} {
		bubble.Sub(t, name, func(t *bubble.T) {
			r, c := openFront(t)
			var silent atomic.Bool
			r.ServeWhile(func() bool { return !silent.Load() })
			r.sendSlow(c, frame)
			silent.Store(true)
			r.src.release()
			require.Empty(t, c.ended())
		})
	}
}
