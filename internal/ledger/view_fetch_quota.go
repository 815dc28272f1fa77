package ledger

import "time"

// throttledError is the error for a Fetch of the ledger that a broker has throttled because of a quota. Its value is the throttle time,
// during which the broker reads no further request (KIP-219).
type throttledError time.Duration

func (e throttledError) Error() string { return "throttled for " + time.Duration(e).String() }

// fetchSizer adapts the size limit of the ledger's Fetch requests to one broker's quota. The broker drops all records of a response that
// exceeds the remaining quota, so a large response might never arrive.
type fetchSizer struct {
	since    time.Time // when the current series of throttled responses began
	maxBytes int32
}

const minFetchBytes = 1 << 10

// onThrottled lowers the size limit of the next Fetch after a throttled response. wait is that response's throttle time. onThrottled
// returns how long the fetches will have been throttled without a break when the wait is over.
func (t *fetchSizer) onThrottled(wait time.Duration) time.Duration {
	if t.since.IsZero() {
		t.since = time.Now()
	}
	t.maxBytes = max(t.maxBytes/4, minFetchBytes)
	return time.Since(t.since) + wait
}

// onUnthrottled raises the size limit again after a fetch that was not throttled.
func (t *fetchSizer) onUnthrottled() {
	t.since = time.Time{}
	t.maxBytes = min(2*t.maxBytes, fetchBytes)
}
