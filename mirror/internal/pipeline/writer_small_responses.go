package pipeline

import (
	"context"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/priority"
)

// Each request leaves garbage in a broker's heap, and so does each consumer that the request wakes. The garbage collector's pauses cause
// the tail latency. So the records of a small Fetch response go to a destination broker in one Produce request, and not in one request for
// each of the broker's writers.

// guestState lets a writer include in its Produce request the partitions of other writers for the same destination broker. Those partitions
// are called guests. Combining them saves requests when there are few records to write.
type guestState struct {
	idle   atomic.Bool // the writer has a connection, and nothing to write
	guests atomic.Pointer[[]*Pipeline]
	// stay has the pipelines that gathered further batches during the last request. Those batches go into this writer's next request. Only
	// the writer's goroutine uses stay.
	stay map[*Pipeline]bool
}

// smallResponse is a reference-counted tracker for a small Fetch response whose batches are being merged in the background. It wakes the
// destination's writers only when all merges are done, so that the batches don't need a second Produce request.
type smallResponse struct {
	near    bool           // the response comes from a near broker
	refs    atomic.Int32   // one reference for the fetcher, and one for each unfinished merge
	merges  int32          // the number of merges that the fetcher has submitted so far
	pending []pendingWrite // used only by the fetcher, and then by the goroutine that releases the last reference
	merged  chan struct{}  // if set, it is closed when the last reference is released
}

func newSmallResponse(near bool) *smallResponse {
	t := &smallResponse{near: near}
	t.refs.Store(1)
	return t
}

// retainForMerge adds a reference for a merge that is about to be submitted, and returns t. It returns nil instead if t is nil, or if the
// merge would have to wait behind the pool's other jobs.
func (t *smallResponse) retainForMerge(pool *recodePool) *smallResponse {
	if t == nil || pool.busy.Load() > t.merges {
		return nil
	}
	t.merges++
	t.refs.Add(1)
	return t
}

func (t *smallResponse) release(ws *Workers) {
	if t.refs.Add(-1) > 0 {
		return
	}
	if t.merged != nil {
		close(t.merged)
	}
	var due wakeUps
	for i, f := range t.pending {
		// The pipeline may have moved to another priority, or to its wave's own writers, meanwhile.
		t.pending[i].k = f.p.ws.writerKey(f.p, f.k.broker)
		due.writers = including(due.writers, t.pending[i].k)
	}
	due.combine(ws, t.pending)
	due.send(ws)
}

// lingeringSet is the set of partitions that accumulated further small batches while a Produce request with their previous batches was in
// flight. The writer waits until those batches are merged, and sends them together in its next request.
type lingeringSet struct {
	parts  map[*Pipeline]bool
	merges *smallResponse // merges tracks the merging of the accumulated batches. The writer holds its first reference.
}

func (l *lingeringSet) add(p *Pipeline) *smallResponse {
	if l.merges == nil {
		l.parts = map[*Pipeline]bool{}
		l.merges = newSmallResponse(false)
		l.merges.merged = make(chan struct{})
	}
	l.parts[p] = true
	return l.merges
}

// awaitLingering waits until the batches that have lingered are merged, so that the writer's next request takes all of them.
func (w *writer) awaitLingering(ctx context.Context, l lingeringSet) {
	if l.merges == nil {
		return
	}
	l.merges.release(w.ws)
	// The wait has a timeout, because the merge may be in another wave's pool, which may have ended.
	backoff.SleepOrWake(ctx, time.Second, l.merges.merged)
	w.stay = l.parts
	maps.DeleteFunc(w.stay, func(p *Pipeline, _ bool) bool { return w.partitionMoved(p) })
}

// pendingWrite pairs a partition that has batches to write with the key of its writer, which must be woken to send them.
type pendingWrite struct {
	p *Pipeline
	k laneKey
}

func (k laneKey) firstLane() laneKey {
	k.lane = 0
	return k
}

// combine saves Produce requests. A broker has several writers, each with a connection and a number, its lane. If the writer of lane 0 is
// idle and is about to be woken anyway, that writer becomes the host. The host takes the other writers' partitions into its request as
// guests, and the other writers are not woken.
func (w *wakeUps) combine(ws *Workers, all []pendingWrite) {
	if len(w.writers) < 2 {
		return
	}
	ws.mu.Lock()
	defer ws.mu.Unlock()
	for _, first := range slices.Clone(w.writers) {
		host := ws.writers[first]
		if first.lane != 0 || first.level != priority.Ordinary {
			// Only the first writer (lane 0) of the ordinary priority takes other writers' partitions as guests. The other priorities are
			// for topics that zero_loss protects, whose batches stay with their own writers. partitionsAndGuests relies on this rule: after
			// a broken connection, only guests of the ordinary priority check whether the broker has lost their records.
			continue
		}
		if host == nil || !host.idle.Load() {
			continue // The host is gone, busy or not connected, so the other writers' batches would have to wait for it.
		}
		beside := func(k laneKey) bool { return k != first && k.firstLane() == first }
		var guests []*Pipeline
		for _, f := range all {
			if beside(f.k) {
				guests = append(guests, f.p)
			}
		}
		// If the host gets busy just now, the guests go into its next request. If the host is retired, it wakes the guests' own writers.
		if len(guests) > 0 && host.guests.CompareAndSwap(nil, &guests) {
			w.writers = slices.DeleteFunc(w.writers, beside)
		}
	}
}

func (w *writer) takeGuests() (all []*Pipeline) {
	if guests := w.guests.Swap(nil); guests != nil {
		all = *guests
	}
	all = slices.AppendSeq(all, maps.Keys(w.stay))
	w.stay = nil
	return all
}

// returnGuests hands the guests, which are other writers' partitions, back by waking those writers if there is more to write. It skips the
// guests that stay for this writer's next request.
func (w *writer) returnGuests(guests []*Pipeline) {
	var due wakeUps
	for _, p := range guests {
		if w.stay[p] {
			continue
		}
		p.mu.Lock()
		p.addWriterWakeUp(&due)
		p.mu.Unlock()
	}
	due.send(w.ws)
}

// partitionsAndGuests returns the writer's own partitions, and all partitions of other writers that this writer may include in a request.
func (w *writer) partitionsAndGuests() []*Pipeline {
	ps := slices.Clone(w.partitions())
	w.ws.mu.Lock()
	defer w.ws.mu.Unlock()
	for k, other := range w.ws.writers {
		if k.level == priority.Ordinary && other != w && w.ws.writers[k.firstLane()] == w {
			ps = append(ps, other.partitions()...)
		}
	}
	return ps
}
