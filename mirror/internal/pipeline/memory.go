package pipeline

import (
	"context"
	"slices"
	"sync"

	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/priority"
	"github.com/lockstep-kafka/lockstep/mirror/internal/window"
)

// Memories has one [Memory] for each priority. All mirrors of a process share them.
type Memories [priority.Levels]Memory

// SetLimit allows each priority limit bytes, and as many again for its windows. It must precede their use.
func (all *Memories) SetLimit(limit int64) {
	for i := range all {
		all[i].Limit = limit
		all[i].Windows.Limit = limit
	}
}

// Memory bounds the source data that a process holds (limits.mirror_memory). It counts the buffer of an answer until
// all its batches are written, and the output of the slow path.
type Memory struct {
	Limit int64 // a single answer may be larger, and is then let in alone
	// Windows is a second budget of the same size. Batches wait there for markers,
	// which could never be fetched if they took the room of answers.
	Windows window.Budget

	mu      sync.Mutex
	used    int64
	waiting []*roomWait // first come, first served
}

// roomWait is an answer that waits for room.
type roomWait struct {
	n    int64
	done chan struct{} // closed when the bytes are reserved
}

func (m *Memory) exhausted() bool { return m.Used() >= m.Limit }

// get waits for room and returns a buffer for an answer of n bytes. The buffer's whole capacity counts against the
// limit.
func (m *Memory) get(ctx context.Context, pool *kconn.Pool, n int) (*kconn.Buffer, error) {
	room := int64(kconn.Room(n))
	if err := m.acquire(ctx, room); err != nil {
		return nil, err
	}
	b := m.take(pool, n)
	m.add(-room)
	return b, nil
}

// take is like get, but never waits. It is for copies of data that is already counted: a waiting caller would keep that
// data in memory, and might wait for ever.
func (m *Memory) take(pool *kconn.Pool, n int) *kconn.Buffer {
	b := pool.Get(n)
	c := int64(b.Cap()) // a reused buffer may be larger than n
	m.add(c)
	b.OnFree(func() { m.add(-c) })
	return b
}

// acquire waits until n bytes are free.
func (m *Memory) acquire(ctx context.Context, n int64) error {
	m.mu.Lock()
	if len(m.waiting) == 0 && m.fits(n) {
		m.used += n
		m.mu.Unlock()
		return nil
	}
	w := &roomWait{n: n, done: make(chan struct{})}
	m.waiting = append(m.waiting, w)
	m.mu.Unlock()
	select {
	case <-w.done:
		return nil
	case <-ctx.Done():
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if i := slices.Index(m.waiting, w); i >= 0 {
		m.waiting = slices.Delete(m.waiting, i, i+1)
	} else {
		m.used -= n // the bytes had just been reserved
	}
	m.wake()
	return context.Cause(ctx)
}

// reserve counts n bytes for a range, if they are free now. Ranges are consecutive stretches of one partition that are fetched in
// parallel, and written in order. A range is urgent if it is the next to be written, and later ones hold memory while they wait for it.
func (m *Memory) reserve(n int64, urgent bool) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	switch {
	case m.used+n > m.Limit:
		return false
	case urgent:
		// It may take all that is free, because the later ranges free their memory only after it.
	case len(m.waiting) > 0:
		return false // This range may not be writable yet, so it yields to the responses that wait for memory.
	case m.used+n > m.Limit-m.Limit/8:
		return false // The last eighth is left to urgent ranges, or those that wait for them could take all memory.
	}
	m.used += n
	return true
}

// add counts n more bytes without waiting. A negative n frees bytes.
func (m *Memory) add(n int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.used += n
	m.wake()
}

// fits reports whether n bytes are free. mu is held.
func (m *Memory) fits(n int64) bool { return m.used <= 0 || m.used+n <= m.Limit }

// wake admits waiting answers in order, as long as they fit. mu is held.
func (m *Memory) wake() {
	for len(m.waiting) > 0 && m.fits(m.waiting[0].n) {
		w := m.waiting[0]
		m.waiting = slices.Delete(m.waiting, 0, 1)
		m.used += w.n
		close(w.done)
	}
}

// Used returns the number of bytes held now.
func (m *Memory) Used() int64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.used
}

// Waiting returns the number of answers that wait for room.
func (m *Memory) Waiting() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return len(m.waiting)
}
