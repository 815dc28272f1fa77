package mirror

import (
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/mirror/internal/window"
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

// lastMarker is the producer id of the last batch if that is a marker, or else -1.
func lastMarker(records []byte) int64 {
	id := int64(-1)
	for b := range window.Batches(records) {
		if id = -1; b.IsControl() {
			id = b.ProducerID()
		}
	}
	return id
}

// amidMarkers reports whether the answer has a transaction's marker in some
// partitions and lacks it in others. A broker writes them one after the other, and
// the first one ends a waiting Fetch. If the source died during a pause now, the
// failover would keep the transaction in only some of its partitions.
func amidMarkers(list []asked) bool {
	ended := map[int64]bool{}
	for i := range list {
		if a := &list[i]; a.told && a.ended >= 0 {
			ended[a.ended] = true
		}
	}
	return len(ended) > 0 && slices.ContainsFunc(list, func(a asked) bool {
		a.p.mu.Lock()
		defer a.p.mu.Unlock()
		return a.p.txns.window.AwaitsAny(ended)
	})
}
