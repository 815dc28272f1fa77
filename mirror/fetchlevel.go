package mirror

import (
	"slices"
	"time"
)

// The isolation level belongs to a whole Fetch. A window needs READ_COMMITTED below
// the last stable offset and READ_UNCOMMITTED from there on (R1).

// levelTurns lets the two levels take turns where both are wanted.
type levelTurns struct {
	uncommitted bool // the last request was READ_UNCOMMITTED and left others waiting
}

// pick returns the partitions of the next request, and how long a broker may hold it.
func (t *levelTurns) pick(list []asked, wait time.Duration) ([]asked, time.Duration) {
	if !slices.ContainsFunc(list, func(a asked) bool { return a.spec.uncommitted != list[0].spec.uncommitted }) {
		t.uncommitted = false
		return list, wait
	}
	t.uncommitted = !t.uncommitted
	return slices.DeleteFunc(list, func(a asked) bool { return a.spec.uncommitted != t.uncommitted }), min(wait, busyWait)
}

// windowWaitMax bounds how long a partition with its first transaction waits for
// the request that the windows' fetcher has under way.
const windowWaitMax = 100 * time.Millisecond

// windowWait returns how long a broker may hold the request. If a partition has
// begun or ended a window, it has the engine give it to the other fetcher.
func (f *fetcher) windowWait(list []asked, wait time.Duration) time.Duration {
	windows := f.windows.Load()
	if slices.ContainsFunc(list, func(a asked) bool { return a.spec.windowed != windows }) {
		f.eng.mu.Lock()
		defer f.eng.mu.Unlock()
		f.eng.routeSoon()
		return min(wait, busyWait)
	}
	if windows {
		return min(wait, windowWaitMax)
	}
	return wait
}

// uncommittedPace is the least time between two small READ_UNCOMMITTED answers.
// Such a Fetch returns for every batch, where READ_COMMITTED returns for every
// commit, and the wake-ups would cost more than the copy (T7).
const uncommittedPace = 20 * time.Millisecond

// atHighWatermark reports whether a READ_UNCOMMITTED answer was so small that the
// source has hardly more.
func atHighWatermark(list []asked) bool {
	return !slices.ContainsFunc(list, func(a asked) bool { return !a.spec.uncommitted || a.bytes >= mergeSmall })
}
