package ownership

import (
	"context"
	"log/slog"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ctxsync"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
)

// Acquirer makes this instance the writer of the ledger partitions that were assigned to it, by fencing their former writers. Each
// partition is acquired on its own goroutine, so a hanging broker delays neither the other partitions nor the reaction to a rebalance.
type Acquirer struct {
	acquire func(ctx context.Context, n int32) error
	// mayAcquire returns false while a ledger partition is being handed over to another instance.
	mayAcquire func(n int32) bool
	log        *slog.Logger
	Acquired   chan struct{} // receives a value after one or more ledger partitions were acquired

	wg      sync.WaitGroup
	mu      sync.Mutex
	running map[int32]*acquisition
}

// acquisition is the handle of a running attempt to become the writer of one ledger partition. It is used to cancel the attempt, and to
// wait for its end.
type acquisition struct {
	cancel context.CancelFunc
	done   chan struct{} // closed when the attempt sends no more requests
}

// NewAcquirer returns an Acquirer that acquires ledger partitions for o, but only those that mayAcquire allows.
func NewAcquirer(o *Store, mayAcquire func(n int32) bool, log *slog.Logger) *Acquirer {
	return &Acquirer{
		acquire:    o.Acquire,
		mayAcquire: mayAcquire,
		log:        log,
		Acquired:   make(chan struct{}, 1),
		running:    map[int32]*acquisition{},
	}
}

// acquireRetryPause is the shortest pause between two tries to acquire a ledger partition.
const acquireRetryPause = time.Second

// Begin starts to acquire ledger partition n, unless that is already under way. The attempt is retried until it succeeds or is cancelled.
func (t *Acquirer) Begin(ctx context.Context, n int32) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.running[n] != nil || !t.mayAcquire(n) {
		return
	}
	ctx, cancel := context.WithCancel(ctx)
	x := &acquisition{cancel: cancel, done: make(chan struct{})}
	t.running[n] = x
	t.wg.Go(func() {
		defer cancel()
		for {
			began := time.Now()
			err := t.acquire(ctx, n)
			if err == nil || ctx.Err() != nil {
				break
			}
			t.log.Warn("ledger partition not acquired yet", "ledger_partition", n, "err", err)
			// The pause is random, so that tries which timed out together at an overloaded broker are not repeated together.
			backoff.Sleep(ctx, acquireRetryPause+rand.N(time.Since(began)+1))
		}
		t.mu.Lock()
		delete(t.running, n)
		t.mu.Unlock()
		close(x.done)
		if ctx.Err() == nil {
			ctxsync.Wake(t.Acquired)
		}
	})
}

// Cancel cancels the attempts to acquire some ledger partitions, and waits for the attempts to end. The function gone selects the
// partitions. Acquiring a partition fences its current writer. So an attempt that went on could fence the instance that gets the partition
// next.
func (t *Acquirer) Cancel(gone func(n int32) bool) {
	t.mu.Lock()
	var all []*acquisition
	for n, x := range t.running {
		if gone(n) {
			x.cancel()
			all = append(all, x)
		}
	}
	t.mu.Unlock()
	for _, x := range all {
		<-x.done
	}
}

// Running returns the number of attempts under way.
func (t *Acquirer) Running() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.running)
}

// Close cancels all attempts and waits for them.
func (t *Acquirer) Close() {
	t.Cancel(func(int32) bool { return true })
	t.wg.Wait()
}
