package virtual

import (
	"sync"
	"sync/atomic"
	"time"
)

// workerPool is a pool of goroutines for jobs that would block an event loop. Each job decompresses batches, either to find a record by
// timestamp or to undo the mirror's re-encoding. At most size jobs run at once, and the other jobs wait in order.
type workerPool struct {
	mu      sync.Mutex
	size    int
	running int
	queue   []func()
	wg      sync.WaitGroup
}

func newWorkerPool(size int) *workerPool { return &workerPool{size: max(size, 1)} }

// do runs job on a worker.
func (w *workerPool) do(job func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.queue = append(w.queue, job)
	if w.running < w.size {
		w.running++
		w.wg.Go(w.drain)
	}
}

func (w *workerPool) drain() {
	for {
		w.mu.Lock()
		if len(w.queue) == 0 {
			w.queue = nil
			w.running--
			w.mu.Unlock()
			return
		}
		job := w.queue[0]
		w.queue = w.queue[1:]
		w.mu.Unlock()
		job()
	}
}

// wait returns when no job is left.
func (w *workerPool) wait() { w.wg.Wait() }

// offloadPoll is how often the event loop polls for a worker's result if the exchange is not a Poster.
const offloadPoll = time.Millisecond

// offload runs work on a worker goroutine, and then done on the exchange's event loop. work must not use the exchange or any of the
// exchange's buffers.
func (w *workerPool) offload(x Exchange, work, done func()) {
	if p, ok := x.(Poster); ok {
		w.do(func() {
			work()
			p.Post(done)
		})
		return
	}
	var ready atomic.Bool
	w.do(func() {
		work()
		ready.Store(true)
	})
	var poll func()
	poll = func() {
		if ready.Load() {
			done()
			return
		}
		x.After(offloadPoll, poll)
	}
	x.After(offloadPoll, poll)
}
