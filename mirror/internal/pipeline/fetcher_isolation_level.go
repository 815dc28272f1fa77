package pipeline

import (
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/mirror/internal/txnbuffer"
)

// The isolation level applies to a whole Fetch request. A partition with transactions needs READ_COMMITTED below the last stable offset,
// and READ_UNCOMMITTED from that offset on (R1).

// levelTurns makes a fetcher alternate between READ_COMMITTED and READ_UNCOMMITTED Fetch requests when its partitions need different
// isolation levels.
type levelTurns struct {
	uncommitted bool // the last request was READ_UNCOMMITTED, and omitted the partitions that need READ_COMMITTED
}

// pick returns the partitions of the next request, which all have the same isolation level, and the request's maximum wait.
func (t *levelTurns) pick(list []fetchPart, wait time.Duration) ([]fetchPart, time.Duration) {
	if !slices.ContainsFunc(list, func(a fetchPart) bool { return a.spec.urgent }) {
		for i := range list {
			list[i].spec.uncommitted = false
		}
	}
	if !slices.ContainsFunc(list, func(a fetchPart) bool { return a.spec.uncommitted != list[0].spec.uncommitted }) {
		t.uncommitted = false
		return list, wait
	}
	t.uncommitted = !t.uncommitted
	return slices.DeleteFunc(list, func(a fetchPart) bool { return a.spec.uncommitted != t.uncommitted }), min(wait, busyWait)
}

// txnFetchWait returns the request's maximum wait. It is shorter for partitions with transactions, because a READ_COMMITTED Fetch doesn't
// return when records of an open transaction arrive.
//
// Partitions with and without transactions have separate fetchers. If a listed partition is with the wrong kind of fetcher, txnFetchWait
// also requests a new assignment of partitions to fetchers.
func (f *fetcher) txnFetchWait(list []fetchPart, wait time.Duration) time.Duration {
	transactional := f.transactional.Load()
	if slices.ContainsFunc(list, func(a fetchPart) bool { return a.spec.buffered != transactional }) {
		f.ws.routeSoon()
		return min(wait, busyWait)
	}
	if transactional {
		return min(wait, txnbuffer.MaxUnfetchedTime)
	}
	return wait
}

// uncommittedPace is the minimum time between two READ_UNCOMMITTED requests. Such a Fetch returns for every batch, whereas READ_COMMITTED
// returns only for every commit. Without a pause, the many responses would cost more than the copying (T7). On average, the pause delays
// the fetch of a commit by half of this time. If the source dies during that delay, the commit is lost.
const uncommittedPace = 20 * time.Millisecond

// responseEnd describes where one partition's records end in a Fetch response: at which offset, whether at the high watermark, and whether
// with a transaction marker. A fetcher uses it to decide whether to pause before the next request.
type responseEnd struct {
	next     int64 // the offset after the last whole batch
	atHigh   bool  // the records end at the high watermark
	marker   bool  // the last batch is a transaction marker
	producer int64 // the producer id of the last batch
}

func endOf(a *kmsg.FetchResponseTopicPartition, offset int64) (e responseEnd) {
	for b := range txnbuffer.Batches(a.RecordBatches) {
		offset = b.NextOffset()
		e.marker = b.IsControl()
		e.producer = b.ProducerID()
	}
	e.next = offset
	e.atHigh = offset >= a.HighWatermark
	return e
}

// mayPause reports whether the fetcher may pause briefly before its next request ([uncommittedPace]). list describes the last Fetch
// response.
//
// The fetcher must not pause if it has received a transaction's marker in some partitions and not in others. That happens because a broker
// writes the markers one after the other, and the first marker ends a waiting Fetch. If the source died during the pause, the failover
// would keep the transaction in only some of its partitions.
func mayPause(list []fetchPart) bool {
	if slices.ContainsFunc(list, func(a fetchPart) bool { return !a.end.atHigh }) {
		return false
	}
	ended := map[int64]bool{}
	for i := range list {
		if e := list[i].end; e.marker {
			ended[e.producer] = true
		}
	}
	return len(ended) == 0 || !slices.ContainsFunc(list, func(a fetchPart) bool {
		a.p.mu.Lock()
		defer a.p.mu.Unlock()
		return a.p.txns.buffer.AwaitsAny(ended)
	})
}
