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

// The mirror has several writers for each destination broker. But the records of a small Fetch response go to the broker in one Produce
// request, and not in one request from each writer. That lowers the tail latency, which the broker's garbage collection causes. Each
// request leaves garbage in the broker's heap, and so does each consumer that the request wakes.

// guestState lets a writer include in its Produce request the partitions of other writers for the same destination broker. Those partitions
// are called guests. Combining them saves requests when there are few records to write.
type guestState struct {
	idle   atomic.Bool // the writer has a connection, and nothing to write
	guests atomic.Pointer[[]*Pipeline]
	// stay is the set of partitions, own or other writers', that collected more batches during this writer's last request. Those batches go
	// into its next request. Only the writer's goroutine uses stay.
	stay map[*Pipeline]bool
}

// smallResponse delays the writing of a small Fetch response until all its batches are ready, so that they go into one Produce request.
// Background goroutines merge each partition's small batches into one. smallResponse counts the unfinished merges as references, and wakes
// the destination's writers when the last has ended.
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

// retainForMerge makes the writing of the Fetch response t wait for one more background job that merges batches. It returns t, which the
// job must release. It returns nil instead if t is nil, or if the job would have to wait behind unrelated jobs in pool.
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
		// Look up the partition's writer again. It may have changed while the batches were being merged, for example because the
		// partition's wave has got its own writers.
		t.pending[i].k = f.p.ws.writerKey(f.p, f.k.broker)
		due.writers = including(due.writers, t.pending[i].k)
	}
	due.combine(ws, t.pending)
	due.send(ws)
}

// lingeringSet is the set of partitions that accumulated further small batches while a Produce request with their previous batches was in
// flight. The writer waits until those batches are merged, and sends them together in its next request.
type lingeringSet struct {
	parts map[*Pipeline]bool
	// merges counts the unfinished jobs that merge the accumulated batches. It also counts one reference for the writer, which
	// awaitLingering releases.
	merges *smallResponse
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

// awaitLingering is called after a Produce response. The small batches that arrived during the request are merged into larger ones in the
// background. awaitLingering waits for that, so that the writer's next request takes all of them.
func (w *writer) awaitLingering(ctx context.Context, l lingeringSet) {
	if l.merges == nil {
		return
	}
	l.merges.release(w.ws)
	// The wait has a timeout, because a merge may never finish. Waves share writers, but each wave has its own goroutines for merging, and
	// those may have ended.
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

// combine reduces the number of Produce requests. The mirror has several writers for each broker. If the broker's first writer is idle and
// is about to be woken anyway, combine gives it the other writers' pending partitions too. The other writers are then not woken.
func (w *wakeUps) combine(ws *Workers, all []pendingWrite) {
	if len(w.writers) < 2 {
		return
	}
	ws.mu.Lock()
	defer ws.mu.Unlock()
	for _, first := range slices.Clone(w.writers) {
		host := ws.writers[first]
		if first.lane != 0 || first.level != priority.Ordinary {
			// Only a broker's first writer (lane 0) takes other writers' partitions, and only those that zero_loss doesn't protect.
			// partitionsAndGuests assumes the same when it lists the partitions to check after a broken connection. Change both together.
			continue
		}
		if host == nil || !host.idle.Load() {
			// The broker's first writer is gone, busy or not connected. Giving it the other writers' batches would delay them.
			continue
		}
		beside := func(k laneKey) bool { return k != first && k.firstLane() == first }
		var guests []*Pipeline
		for _, f := range all {
			if beside(f.k) {
				guests = append(guests, f.p)
			}
		}
		// Give the other writers' partitions to the first writer. If it has just become busy, they go into its next request. If it ends
		// instead, it wakes the partitions' own writers.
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

// returnGuests is called after w has served other writers' partitions (guests) to save requests. If such a partition has more to write,
// returnGuests wakes the partition's own writer. It skips the partitions in w.stay, which w serves again in its next request.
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

// partitionsAndGuests returns all partitions that w may write. To save requests, a broker's first writer sometimes also writes the
// partitions of the broker's other writers, its guests.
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
