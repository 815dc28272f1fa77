package exposure

import (
	"sync/atomic"
	"time"
)

// quotaMemory bridges the answers without a throttle time that come between two throttled ones.
const quotaMemory = 15 * time.Second

// Quota remembers that a cluster has throttled the mirror. It is safe for concurrent use.
type Quota struct{ until atomic.Int64 }

// Note takes an answer's throttle time.
func (q *Quota) Note(millis int32) {
	if millis > 0 {
		q.until.Store(time.Now().Add(quotaMemory).UnixMilli() + int64(millis))
	}
}

// Throttles reports whether the cluster throttles the mirror now, or did so a moment ago.
func (q *Quota) Throttles(now time.Time) bool { return now.UnixMilli() < q.until.Load() }
