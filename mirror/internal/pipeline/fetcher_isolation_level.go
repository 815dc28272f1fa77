package pipeline

import (
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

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
	if !slices.ContainsFunc(list, func(a asked) bool { return a.spec.urgent }) {
		for i := range list {
			list[i].spec.uncommitted = false
		}
	}
	if !slices.ContainsFunc(list, func(a asked) bool { return a.spec.uncommitted != list[0].spec.uncommitted }) {
		t.uncommitted = false
		return list, wait
	}
	t.uncommitted = !t.uncommitted
	return slices.DeleteFunc(list, func(a asked) bool { return a.spec.uncommitted != t.uncommitted }), min(wait, busyWait)
}

// windowWait returns how long a broker may hold the request. If a partition has
// begun or ended a window, it is given to the other fetcher.
func (f *fetcher) windowWait(list []asked, wait time.Duration) time.Duration {
	windows := f.windows.Load()
	if slices.ContainsFunc(list, func(a asked) bool { return a.spec.windowed != windows }) {
		f.ws.routeSoon()
		return min(wait, busyWait)
	}
	if windows {
		return min(wait, window.Patience)
	}
	return wait
}

// uncommittedPace is the least time between two READ_UNCOMMITTED requests.
// Such a Fetch returns for every batch, where READ_COMMITTED returns for every
// commit, and the wake-ups would cost more than the copy (T7). A commit waits half
// of it on average, and a source that dies meanwhile takes that commit with it.
const uncommittedPace = 20 * time.Millisecond

// answerEnd is how a partition's part of an answer ends.
type answerEnd struct {
	next     int64 // the offset after its last whole batch
	atHigh   bool  // at the high watermark
	marker   bool  // with a marker
	producer int64 // of that marker
}

func endOf(a *kmsg.FetchResponseTopicPartition, offset int64) (e answerEnd) {
	for b := range window.Batches(a.RecordBatches) {
		offset = b.NextOffset()
		e.marker = b.IsControl()
		e.producer = b.ProducerID()
	}
	e.next = offset
	e.atHigh = offset >= a.HighWatermark
	return e
}

// mayPause reports whether the next request can wait for [uncommittedPace].
//
// It can't if the answer has a transaction's marker in some partitions and lacks it
// in others. A broker writes them one after the other, and the first one ends a
// waiting Fetch. If the source died during the pause, the failover would keep the
// transaction in only some of its partitions.
func mayPause(list []asked) bool {
	if slices.ContainsFunc(list, func(a asked) bool { return !a.end.atHigh }) {
		return false
	}
	ended := map[int64]bool{}
	for i := range list {
		if e := list[i].end; e.marker {
			ended[e.producer] = true
		}
	}
	return len(ended) == 0 || !slices.ContainsFunc(list, func(a asked) bool {
		a.p.mu.Lock()
		defer a.p.mu.Unlock()
		return a.p.txns.window.AwaitsAny(ended)
	})
}
