package exposure

import (
	"sync/atomic"
	"time"
)

// quotaMemory is how long a cluster still counts as throttling after a throttle time has ended. It is needed because even a throttling
// cluster sends some responses without a throttle time.
const quotaMemory = 15 * time.Second

// Quota remembers whether a cluster's quota has throttled the mirror recently, so that the verdict can give throttling as the cause of a
// lag. It is safe for concurrent use.
type Quota struct{ until atomic.Int64 }

// ObserveThrottle stores the throttle time of a response.
func (q *Quota) ObserveThrottle(millis int32) {
	if millis > 0 {
		q.until.Store(time.Now().Add(quotaMemory).UnixMilli() + int64(millis))
	}
}

// Throttles reports whether the cluster throttles the mirror now, or did so a moment ago.
func (q *Quota) Throttles(now time.Time) bool { return now.UnixMilli() < q.until.Load() }
