package ownership

import (
	"context"
	"log/slog"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/turn"
)

// Takes acquires ledger partitions, each on its own goroutine. A hanging broker thus delays neither the other
// partitions nor the reaction to a rebalance.
type Takes struct {
	take func(ctx context.Context, n int32) error
	// mayTake returns false while a partition is being handed over to another instance.
	mayTake  func(n int32) bool
	log      *slog.Logger
	Acquired chan struct{} // receives a value after one or more were acquired

	wg  sync.WaitGroup
	mu  sync.Mutex
	now map[int32]*taking
}

type taking struct {
	cancel context.CancelFunc
	over   chan struct{} // closed when nothing is sent any more
}

// NewTakes acquires ledger partitions for o, but only those that mayTake allows.
func NewTakes(o *Store, mayTake func(n int32) bool, log *slog.Logger) *Takes {
	return &Takes{take: o.Take, mayTake: mayTake, log: log, Acquired: make(chan struct{}, 1), now: map[int32]*taking{}}
}

// takeAgain is the pause between tries.
const takeAgain = time.Second

// Begin starts to acquire n, unless that is already under way. It retries until it succeeds or is ended.
func (t *Takes) Begin(ctx context.Context, n int32) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.now[n] != nil || !t.mayTake(n) {
		return
	}
	ctx, cancel := context.WithCancel(ctx)
	x := &taking{cancel: cancel, over: make(chan struct{})}
	t.now[n] = x
	t.wg.Go(func() {
		defer cancel()
		for {
			began := time.Now()
			err := t.take(ctx, n)
			if err == nil || ctx.Err() != nil {
				break
			}
			t.log.Warn("ledger partition not acquired yet", "ledger_partition", n, "err", err)
			// Tries that have timed out together at an overloaded broker must not come back together.
			backoff.Sleep(ctx, takeAgain+rand.N(time.Since(began)+1))
		}
		t.mu.Lock()
		delete(t.now, n)
		t.mu.Unlock()
		close(x.over)
		if ctx.Err() == nil {
			turn.Wake(t.Acquired)
		}
	})
}

// End cancels the attempts for which gone returns true, and waits for them. A late attempt would fence the partition's
// next owner.
func (t *Takes) End(gone func(n int32) bool) {
	t.mu.Lock()
	var all []*taking
	for n, x := range t.now {
		if gone(n) {
			x.cancel()
			all = append(all, x)
		}
	}
	t.mu.Unlock()
	for _, x := range all {
		<-x.over
	}
}

// Running returns the number of attempts under way.
func (t *Takes) Running() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.now)
}

// Close cancels all attempts and waits for them.
func (t *Takes) Close() {
	t.End(func(int32) bool { return true })
	t.wg.Wait()
}
