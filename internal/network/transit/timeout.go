package transit

import (
	"context"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// WithTimeout is context.WithTimeout without the time of transfers. Those are the ones that are awaited under the result, as
// kconn, ask and a ledger's view do by themselves, and all of the given clients.
//
// It is for the patience with a peer. A lease, or a limit on how long clients wait, needs a plain timeout.
func WithTimeout(ctx context.Context, d time.Duration, clients ...*kgo.Client) (context.Context, context.CancelFunc) {
	return WithTimeoutCause(ctx, d, context.DeadlineExceeded, clients...)
}

// WithTimeoutCause is [WithTimeout] with an error for context.Cause.
func WithTimeoutCause(ctx context.Context, d time.Duration, cause error, clients ...*kgo.Client) (context.Context, context.CancelFunc) {
	now := time.Now()
	t := &timeout{clock: clock{now.Add(d), now}, done: make(chan struct{}), cause: cause}
	t.Context, t.cancel = context.WithCancelCause(Observe(ctx, t.moved))
	t.mu.Lock()
	t.timer = time.AfterFunc(d, t.ring)
	t.mu.Unlock()
	unwatch := context.AfterFunc(t.Context, func() { _ = t.Err() })
	waits := make([]Wait, len(clients))
	for i, cl := range clients {
		waits[i] = Of(cl).Await(t)
	}
	return t, sync.OnceFunc(func() {
		unwatch()
		t.cancel(nil)
		_ = t.Err()
		for _, w := range waits {
			w.End()
		}
	})
}

// timeout has a channel of its own. With that of the embedded context, its children would ask that one for their error, and
// be Canceled instead of DeadlineExceeded.
type timeout struct {
	context.Context
	cancel context.CancelCauseFunc
	cause  error
	done   chan struct{}

	mu    sync.Mutex
	clock clock
	timer *time.Timer
	err   error // set when done is closed
}

func (t *timeout) moved(from, to time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.clock.excuse(from, to)
}

func (t *timeout) ring() {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch left := time.Until(t.clock.due); {
	case t.Context.Err() != nil:
	case left > 0:
		t.timer.Reset(left)
	default:
		t.cancel(t.cause)
		t.err = context.DeadlineExceeded
		close(t.done)
	}
}

// Err also takes over the end of the embedded context.
func (t *timeout) Err() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.err == nil {
		t.err = t.Context.Err()
		if t.err != nil {
			t.timer.Stop()
			close(t.done)
		}
	}
	return t.err
}

func (t *timeout) Done() <-chan struct{} {
	_ = t.Err()
	return t.done
}

// AfterFunc spares package context a goroutine for each child.
func (t *timeout) AfterFunc(f func()) (stop func() bool) { return context.AfterFunc(t.Context, f) }
