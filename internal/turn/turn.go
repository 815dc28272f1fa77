// Package turn lets goroutines take turns at work that waits for the network. A sync.Mutex or sync.Once must not be
// held for that long: its waiters can't be cancelled, and they stop the clock of a simulation.
package turn

import (
	"context"
	"sync"
)

// Turn belongs to one goroutine at a time. The zero value is free.
type Turn struct {
	made  sync.Once
	taken chan struct{}
}

// Take waits for the turn. If that is free, Take succeeds even after ctx has ended.
func (t *Turn) Take(ctx context.Context) error {
	t.made.Do(func() { t.taken = make(chan struct{}, 1) })
	select {
	case t.taken <- struct{}{}:
		return nil
	default:
	}
	select {
	case t.taken <- struct{}{}:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// End gives the turn up.
func (t *Turn) End() { <-t.taken }

// Once shares the answer to one question. The zero value has not asked yet.
type Once[T any] struct {
	turn  Turn
	asked bool
	value T
	err   error
}

// Get calls ask the first time. Later calls wait for its result, and return the same.
func (o *Once[T]) Get(ctx context.Context, ask func() (T, error)) (value T, _ error) {
	if err := o.turn.Take(ctx); err != nil {
		return value, err
	}
	defer o.turn.End()
	if !o.asked {
		o.asked = true
		o.value, o.err = ask()
	}
	return o.value, o.err
}

// Do is Get for work without a result. It returns early if ctx ends while another call is at work.
func (o *Once[T]) Do(ctx context.Context, work func()) {
	_, _ = o.Get(ctx, func() (none T, _ error) {
		work()
		return none, nil
	})
}

// Wake leaves a wake-up in a channel with room for one, unless it has one. It never blocks.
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
