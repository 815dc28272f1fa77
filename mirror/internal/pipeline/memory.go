package pipeline

import (
	"context"
	"slices"
	"sync"

	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/priority"
	"github.com/lockstep-kafka/lockstep/mirror/internal/txnbuffer"
)

// Memories is the set of memory budgets for fetched records, with one [Memory] for each priority of partitions. All mirrors of a process
// share the set.
type Memories [priority.Levels]Memory

// SetLimit sets two budgets of limit bytes for each priority: one for Fetch responses, and one for transaction buffers. SetLimit must be
// called before the budgets are used.
func (all *Memories) SetLimit(limit int64) {
	for i := range all {
		all[i].Limit = limit
		all[i].TxnBuffers.Limit = limit
	}
}

// Memory is a budget that bounds the source's data that a process keeps in memory (limits.mirror_memory). It counts the buffer of a Fetch
// response until all of the response's batches are written. It also counts re-encoded and merged batches.
type Memory struct {
	Limit int64 // Limit is in bytes. A single response may be larger, and is then admitted when nothing else is counted.
	// TxnBuffers is a second budget of the same size, for batches that wait for their transactions' markers. If those batches used up the
	// budget for responses, the markers could never be fetched.
	TxnBuffers txnbuffer.Budget

	mu      sync.Mutex
	used    int64
	waiting []*memoryWaiter // first come, first served
}

// memoryWaiter is a request for memory that waits in line until enough of the budget is free to read a Fetch response.
type memoryWaiter struct {
	n    int64
	done chan struct{} // closed when the bytes are reserved
}

func (m *Memory) exhausted() bool { return m.Used() >= m.Limit }

// get waits for free memory and returns a buffer for a response of n bytes. The buffer's whole capacity counts against the limit.
func (m *Memory) get(ctx context.Context, pool *kconn.Pool, n int) (*kconn.Buffer, error) {
	room := int64(kconn.Room(n))
	if err := m.acquire(ctx, room); err != nil {
		return nil, err
	}
	b := m.getNoWait(pool, n)
	m.add(-room)
	return b, nil
}

// getNoWait returns a buffer for n bytes at once, even if that exceeds the memory limit. It is for callers that copy fetched data. Such a
// caller must not wait for free memory, because the original data occupies memory until the copy is made.
func (m *Memory) getNoWait(pool *kconn.Pool, n int) *kconn.Buffer {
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
	w := &memoryWaiter{n: n, done: make(chan struct{})}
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

// reserve reserves n bytes for a range if they are free now, and reports whether it did. Ranges are consecutive parts of one partition that
// are fetched in parallel, and written in order. urgent says that the range is the next to be written. An urgent range has precedence,
// because later ranges can't free their memory before it has arrived.
func (m *Memory) reserve(n int64, urgent bool) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	switch {
	case m.used+n > m.Limit:
		return false
	case urgent:
		// An urgent range may take all free memory, because the later ranges can't free their memory until it has arrived.
	case len(m.waiting) > 0:
		return false // This range may not be writable yet, so it yields to the responses that wait for memory.
	case m.used+n > m.Limit-m.Limit/8:
		// The last eighth is kept for urgent ranges. Otherwise the later ranges, which wait for the urgent ones, could take all memory.
		return false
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

// wake reserves memory for the Fetch responses that wait for it, in order of arrival, until the next response would exceed the limit. mu is
// held.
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

// Waiting returns the number of responses that wait for memory.
func (m *Memory) Waiting() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return len(m.waiting)
}
