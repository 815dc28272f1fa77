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

// Each request leaves garbage in a broker's heap, and so does each reader that it wakes. The collector's pauses are the tail of
// the latency. So the records of a small answer go to a broker in one request, and not in one for each of its writers.

// hosting lets a writer take a batch of other writers' partitions along.
type hosting struct {
	idle   atomic.Bool // it has a connection, and nothing to write
	guests atomic.Pointer[[]*Pipeline]
	stay   map[*Pipeline]bool // have lingered behind the last request, and go with the next; only the writer's goroutine uses it
}

// trickle is a small answer. Its writers are woken when all its batches are merged, or those would take a second request.
type trickle struct {
	near    bool          // it comes from a near broker
	holders atomic.Int32  // the fetcher, and each merge
	merges  int32         // submitted so far, by the fetcher
	fed     []fed         // it belongs to the fetcher, and then to the last holder
	merged  chan struct{} // if set, the last holder closes it
}

func newTrickle(near bool) *trickle {
	t := &trickle{near: near}
	t.holders.Store(1)
	return t
}

// holdFor is called before a merge is submitted. It returns nil if t is nil, or would have to wait behind the pool's other jobs.
func (t *trickle) holdFor(pool *slowPool) *trickle {
	if t == nil || pool.busy.Load() > t.merges {
		return nil
	}
	t.merges++
	t.holders.Add(1)
	return t
}

func (t *trickle) release(ws *Workers) {
	if t.holders.Add(-1) > 0 {
		return
	}
	if t.merged != nil {
		close(t.merged)
	}
	var due wakeUps
	for i, f := range t.fed {
		t.fed[i].k = f.p.ws.writerKey(f.p, f.k.broker) // its priority or its lanes may have changed meanwhile
		due.writers = including(due.writers, t.fed[i].k)
	}
	due.combine(ws, t.fed)
	due.send(ws)
}

// lingered are the pipelines of a request that have gathered further batches while it was under way.
type lingered struct {
	parts   map[*Pipeline]bool
	trickle *trickle // of their merges; the writer holds it in a fetcher's place
}

func (l *lingered) add(p *Pipeline) *trickle {
	if l.trickle == nil {
		l.parts = map[*Pipeline]bool{}
		l.trickle = newTrickle(false)
		l.trickle.merged = make(chan struct{})
	}
	l.parts[p] = true
	return l.trickle
}

// keep waits until the batches that have lingered are merged, so that the writer's next request takes all of them.
func (w *writer) keep(ctx context.Context, l lingered) {
	if l.trickle == nil {
		return
	}
	l.trickle.release(w.ws)
	backoff.SleepOrWake(ctx, time.Second, l.trickle.merged) // the pool of another wave may have ended
	w.stay = l.parts
	maps.DeleteFunc(w.stay, func(p *Pipeline, _ bool) bool { return w.hasLost(p) })
}

// fed is a pipeline that has something to write.
type fed struct {
	p *Pipeline
	k laneKey
}

func (k laneKey) firstLane() laneKey {
	k.lane = 0
	return k
}

// combine saves requests. A broker has several writers, each with a connection and a number, its lane. Where the writer of lane 0 is idle
// and is about to be woken anyway, it becomes the host: it takes the others' partitions along as guests, and they are not woken.
func (w *wakeUps) combine(ws *Workers, all []fed) {
	if len(w.writers) < 2 {
		return
	}
	ws.mu.Lock()
	defer ws.mu.Unlock()
	for _, first := range slices.Clone(w.writers) {
		host := ws.writers[first]
		if first.lane != 0 || first.level != priority.Ordinary {
			// Only lane 0 hosts. The other priorities are for topics that zero_loss protects, whose batches keep to their own writers.
			// mayCarry relies on that: after a broken connection, only ordinary guests check whether the broker has lost their records.
			continue
		}
		if host == nil || !host.idle.Load() {
			continue // It is gone, busy or not connected, so the other writers' batches would have to wait for it.
		}
		beside := func(k laneKey) bool { return k != first && k.firstLane() == first }
		var guests []*Pipeline
		for _, f := range all {
			if beside(f.k) {
				guests = append(guests, f.p)
			}
		}
		// If the host gets busy just now, the guests go with its next request. If it is retired, it sends them home.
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

// sendHome wakes the own writers of the guests that have more to write, unless they stay.
func (w *writer) sendHome(guests []*Pipeline) {
	var due wakeUps
	for _, p := range guests {
		if w.stay[p] {
			continue
		}
		p.mu.Lock()
		p.noteWork(&due)
		p.mu.Unlock()
	}
	due.send(w.ws)
}

// mayCarry returns the writer's partitions, and all that may be its guests.
func (w *writer) mayCarry() []*Pipeline {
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
