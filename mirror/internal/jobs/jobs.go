// Package jobs has the small means by which a mirror's background loops are woken, awaited and kept from running twice.
package jobs

import (
	"context"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/turn"
)

// Wake is a channel that remembers one wake-up. Make it with room for one value.
type Wake chan struct{}

// Wake never blocks.
func (w Wake) Wake() { turn.Wake(w) }

// Rounds lets callers wait for the end of a round of a periodic job, such as
// the topic sync.
type Rounds struct {
	mu    sync.Mutex
	asked time.Time     // when the newest finished round began
	err   error         // the result of that round
	next  chan struct{} // closed when another round finishes
}

// Finish ends a round that began at asked.
func (r *Rounds) Finish(asked time.Time, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.asked = asked
	r.err = err
	if r.next != nil {
		close(r.next)
		r.next = nil
	}
}

// Newest returns the beginning and the result of the newest finished round, and a channel that the next one closes.
func (r *Rounds) Newest() (asked time.Time, next <-chan struct{}, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.next == nil {
		r.next = make(chan struct{})
	}
	return r.asked, r.next, r.err
}

// Another wakes the job and waits for a round that begins after the call.
func (r *Rounds) Another(ctx context.Context, job Wake) error {
	called := time.Now()
	job.Wake()
	for {
		asked, next, err := r.Newest()
		if !asked.Before(called) {
			return err
		}
		if !turn.Wait(ctx, next) {
			return ctx.Err()
		}
	}
}

// Keyed runs at most one goroutine for each key.
type Keyed struct {
	sync.WaitGroup
	running sync.Map
}

// Start runs f, unless a goroutine for that key is still running.
func (j *Keyed) Start(key any, f func()) {
	if _, busy := j.running.LoadOrStore(key, true); !busy {
		j.Go(func() {
			defer j.running.Delete(key)
			f()
		})
	}
}
