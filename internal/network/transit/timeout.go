package transit

import (
	"context"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// WithTimeout is like context.WithTimeout, but the timeout pauses while the given clients are sending or receiving bytes. Other connections
// can pause the timeout too, if their user passes the returned context to [Meter.Await]. Packages kconn and ask, and the ledger's reader,
// do that for their own requests.
//
// Use WithTimeout to limit the wait for an unresponsive peer. A lease, or a limit on how long clients wait, needs a plain timeout.
func WithTimeout(ctx context.Context, d time.Duration, clients ...*kgo.Client) (context.Context, context.CancelFunc) {
	return WithTimeoutCause(ctx, d, context.DeadlineExceeded, clients...)
}

// WithTimeoutCause is [WithTimeout] with an error for context.Cause.
func WithTimeoutCause(ctx context.Context, d time.Duration, cause error, clients ...*kgo.Client) (context.Context, context.CancelFunc) {
	now := time.Now()
	t := &timeoutContext{clock: pausableDeadline{now.Add(d), now}, done: make(chan struct{}), cause: cause}
	t.Context, t.cancel = context.WithCancelCause(Observe(ctx, t.moved))
	t.mu.Lock()
	t.timer = time.AfterFunc(d, t.onTimer)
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

// timeoutContext is the context that [WithTimeout] returns. Its deadline is extended by the time spent transferring bytes, so that a slow
// transfer can finish.
//
// It has its own done channel. If it used the embedded context's channel, child contexts would take their error from the embedded context,
// and report Canceled instead of DeadlineExceeded.
type timeoutContext struct {
	context.Context
	cancel context.CancelCauseFunc
	cause  error
	done   chan struct{}

	mu    sync.Mutex
	clock pausableDeadline
	timer *time.Timer
	err   error // set when done is closed
}

func (t *timeoutContext) moved(from, to time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.clock.extend(from, to)
}

func (t *timeoutContext) onTimer() {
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

// Err implements context.Context. If the embedded context has ended, Err also ends t with the same error.
func (t *timeoutContext) Err() error {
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

func (t *timeoutContext) Done() <-chan struct{} {
	_ = t.Err()
	return t.done
}

// AfterFunc lets package context cancel child contexts without starting a goroutine for each child.
func (t *timeoutContext) AfterFunc(f func()) (stop func() bool) {
	return context.AfterFunc(t.Context, f)
}
