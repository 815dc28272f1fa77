package engine

import (
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// A missing right has no limit of tries: once it is granted, the partition goes
// on by itself.
func TestAuthorizationRecoversByItself(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t, 1)
		r.tuning.RetryAttempts = 3
		var refused atomic.Int32
		r.dst.onProduce = func(partkey.Key, *fakeLog, protocol.Batch) (int16, bool) {
			if refused.Add(1) <= 12 {
				return kerr.TopicAuthorizationFailed.Code, true
			}
			return 0, false
		}
		r.write(0, rawBatch{base: 0, n: 1})
		r.start()
		r.reached(0, 1)
		r.same(0)
		failed := 0
		for _, x := range r.store.written() {
			if x.State == epoch.StateFailed {
				failed++
				require.Less(t, x.Retries, 3)
			}
		}
		require.Equal(t, 12, failed)
	})
}
