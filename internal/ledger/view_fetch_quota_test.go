package ledger

import (
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
)

type lineCount struct{ atomic.Int64 }

func (c *lineCount) Write(b []byte) (int, error) { c.Add(1); return len(b), nil }

// A throttled Fetch is no error, and the next one comes when the broker allows it.
func TestThrottledFetchWaitsAsTold(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		const throttle = 500 * time.Millisecond
		c := newFake(t)
		c.ensure()
		var muted sync.Map // broker id → until when
		c.fake.ControlKey(int16(kmsg.Fetch), func(req kmsg.Request) (kmsg.Response, error, bool) {
			c.fake.KeepControl()
			if until, told := muted.LoadOrStore(c.fake.CurrentNode(), time.Now().Add(throttle)); told {
				assert.False(t, time.Now().Before(until.(time.Time)))
				return nil, nil, false
			}
			return &kmsg.FetchResponse{Version: req.GetVersion(), ThrottleMillis: int32(throttle.Milliseconds())}, nil, true
		})
		var lines lineCount
		v, err := ReadOnce(c.ctx(), ViewOptions{Client: c.opts(), Lease: time.Hour, Logger: slog.New(slog.NewTextHandler(&lines, nil))})
		require.NoError(t, err)
		require.True(t, v.Fresh())
		require.Zero(t, lines.Load())
	})
}
