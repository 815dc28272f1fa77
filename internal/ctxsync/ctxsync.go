// Package ctxsync provides a lock and a Once for work that waits for the network. Such work must not run under a sync.Mutex or in a
// sync.Once. A goroutine that is blocked on either can't be cancelled, and it halts the fake clock of simulation tests.
package ctxsync

import (
	"context"
	"sync"
)

// Lock is a mutual exclusion lock that may be held while waiting for the network. Unlike with sync.Mutex, a context can cancel the wait for
// the lock. The zero value is unlocked.
type Lock struct {
	initOnce sync.Once
	taken    chan struct{}
}

// Acquire waits for the lock, and returns an error if ctx ends first. If the lock is free, Acquire succeeds even if ctx has already ended.
func (l *Lock) Acquire(ctx context.Context) error {
	l.initOnce.Do(func() { l.taken = make(chan struct{}, 1) })
	select {
	case l.taken <- struct{}{}:
		return nil
	default:
	}
	select {
	case l.taken <- struct{}{}:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// Release releases the lock.
func (l *Lock) Release() { <-l.taken }

// Once runs a function, such as a network request, only once, and shares the result among all callers. Unlike with sync.Once, a context can
// cancel a caller's wait for the result. The zero value is ready for use.
type Once[T any] struct {
	lock   Lock
	called bool
	value  T
	err    error
}

// Get calls compute if this is the first call of Get. Later calls wait until compute has returned, and return the same result.
func (o *Once[T]) Get(ctx context.Context, compute func() (T, error)) (value T, _ error) {
	if err := o.lock.Acquire(ctx); err != nil {
		return value, err
	}
	defer o.lock.Release()
	if !o.called {
		o.called = true
		o.value, o.err = compute()
	}
	return o.value, o.err
}

// Do is like Get, but for work without a result. It returns early if ctx ends while another call is doing the work.
func (o *Once[T]) Do(ctx context.Context, work func()) {
	_, _ = o.Get(ctx, func() (none T, _ error) {
		work()
		return none, nil
	})
}

// Wake sends a wake-up signal to a channel with a capacity of one, unless a signal is already pending. Wake never blocks.
func Wake(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// Wait receives from a channel. It returns false if ctx ends first.
func Wait[T any](ctx context.Context, c <-chan T) bool {
	select {
	case <-c:
		return true
	case <-ctx.Done():
		return false
	}
}
