package engine

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
)

// A failover waits for a second after the last write to the source. Copying older records is no such write.
func TestBacklogIsNoSignOfAWriter(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := idleRig(t, func(*fakeBroker) {})
		p := r.eng.Partition("t", 3)
		r.afterFetches(2)
		written := p.CatchUpProgress("").Appended
		require.False(t, written.IsZero())
		require.Less(t, written, p.Status().LastAppend)

		since := time.Now()
		r.write(3, rawBatch{base: 2, n: 1})
		r.reached(3, 3)
		require.Greater(t, p.CatchUpProgress("").Appended, since)
	})
}
