package attempt

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestTheWayBackStartsAtAPace(t *testing.T) {
	now := time.Now()
	p := failbackPacer{began: now}
	require.Equal(t, 200, p.admit(now, 200, 0, true), "the busy ones")
	require.Equal(t, firstFailbacks-200, p.admit(now, 9000, 200, true))
	require.Zero(t, p.admit(now, 9000, 0, true), "while the source stops")
	require.Equal(t, concurrentFailbacks-10, p.admit(now, 9000, 10, false))
	require.Zero(t, p.admit(now, 9000, concurrentFailbacks, false))
	require.Equal(t, 3*minFailbackRate, p.admit(now.Add(3*time.Second), 9000, 5000, true), "stuck ones keep no others out")
}
