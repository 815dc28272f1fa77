package mirror

import (
	"context"
	"sync"
	"time"
)

// syncRounds lets callers wait for the end of a round of a periodic job, such as
// the topic sync.
type syncRounds struct {
	mu    sync.Mutex
	asked time.Time     // when the newest finished sync began to ask the source
	err   error         // the result of that sync
	next  chan struct{} // closed when another sync finishes
}

func (r *syncRounds) finish(asked time.Time, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.asked, r.err = asked, err
	if r.next != nil {
		close(r.next)
		r.next = nil
	}
}

func (r *syncRounds) newest() (asked time.Time, next <-chan struct{}, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.next == nil {
		r.next = make(chan struct{})
	}
	return r.asked, r.next, r.err
}

// syncNow lists the source's topics now and waits until the destination has
// been made to fit them. It returns the error of the sync as a whole; the errors
// of single topics are in s.topics. A new topic stays pending until every
// instance has synced, because each one writes the records of its own partitions.
func (s *source) syncNow(ctx context.Context) error {
	return s.rounds.another(ctx, s.resync)
}

// another wakes the job and waits for a round that begins after the call.
func (r *syncRounds) another(ctx context.Context, job wakeChan) error {
	called := time.Now()
	job.wake()
	for {
		asked, next, err := r.newest()
		if !asked.Before(called) {
			return err
		}
		select {
		case <-next:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}
