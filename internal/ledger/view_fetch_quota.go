package ledger

import "time"

// throttledError is the time for which a broker that enforces a quota reads no
// request (KIP-219).
type throttledError time.Duration

func (e throttledError) Error() string { return "throttled for " + time.Duration(e).String() }

// throttling fits one broker's fetches to its quota. The broker drops an answer
// whole if it exceeds what is left of the quota, so a large one may never come.
type throttling struct {
	since    time.Time // first throttled answer in a row
	maxBytes int32
}

const leastFetchBytes = 1 << 10

// hit notes a throttled answer. It returns the time from the first throttled answer in a row to the end of this wait.
func (t *throttling) hit(wait time.Duration) time.Duration {
	if t.since.IsZero() {
		t.since = time.Now()
	}
	t.maxBytes = max(t.maxBytes/4, leastFetchBytes)
	return time.Since(t.since) + wait
}

// passed notes any other outcome.
func (t *throttling) passed() {
	t.since = time.Time{}
	t.maxBytes = min(2*t.maxBytes, fetchBytes)
}
