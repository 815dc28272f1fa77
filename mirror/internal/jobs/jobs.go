// Package jobs has small helpers for a mirror's background loops: to wake a loop, to wait for a loop's next round, and to keep work from
// running twice at the same time.
package jobs

import (
	"context"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ctxsync"
)

// WakeChan is a channel that wakes a background loop, and remembers one pending wake-up. Create it with a capacity of 1.
type WakeChan chan struct{}

// Wake sends a wake-up, unless one is pending already. It never blocks.
func (w WakeChan) Wake() { ctxsync.Wake(w) }

// Rounds records when a periodic job, such as the topic sync, last ran and with what result. It lets callers wait until the job has
// finished another run (a round).
type Rounds struct {
	mu    sync.Mutex
	began time.Time     // when the newest finished round began
	err   error         // the result of that round
	next  chan struct{} // closed when another round finishes
}

// Finish records the start time and the result of a round that has just finished, and wakes the callers that wait for it.
func (r *Rounds) Finish(began time.Time, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.began = began
	r.err = err
	if r.next != nil {
		close(r.next)
		r.next = nil
	}
}

// Newest returns the start time and the result of the newest finished round, and a channel that is closed when the next round finishes.
func (r *Rounds) Newest() (began time.Time, next <-chan struct{}, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.next == nil {
		r.next = make(chan struct{})
	}
	return r.began, r.next, r.err
}

// WakeAndWait wakes the job, and waits until a round that began after the call has finished. It returns that round's result.
func (r *Rounds) WakeAndWait(ctx context.Context, job WakeChan) error {
	called := time.Now()
	job.Wake()
	for {
		began, next, err := r.Newest()
		if !began.Before(called) {
			return err
		}
		if !ctxsync.Wait(ctx, next) {
			return ctx.Err()
		}
	}
}

// KeyedGroup is a WaitGroup that runs at most one goroutine for each key at a time, so that the same background work is not started twice.
type KeyedGroup struct {
	sync.WaitGroup
	running sync.Map
}

// Start runs f, unless a goroutine for that key is still running.
func (j *KeyedGroup) Start(key any, f func()) {
	if _, busy := j.running.LoadOrStore(key, true); !busy {
		j.Go(func() {
			defer j.running.Delete(key)
			f()
		})
	}
}
