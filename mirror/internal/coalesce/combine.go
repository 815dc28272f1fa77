// Package coalesce lets callers share requests. A broker replicates one request of a connection at a time, so a
// thousand partitions that each send their own wait for each other.
package coalesce

import (
	"context"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/turn"
)

// maxItems bounds one request.
const maxItems = 1000

// Lines has one line of waiting items for each key. The zero value is ready.
type Lines[K comparable, T any] struct {
	// Linger is how long the first item of a request waits for others at least. Set it before the first use.
	Linger time.Duration

	mu   sync.Mutex
	last map[K]*batch[T]
}

type batch[T any] struct {
	waiting []waiter[T]
	begun   bool // it takes no more items
	done    chan struct{}
	err     error
}

type waiter[T any] struct {
	item T
	gone func() error
}

// Do returns when send has handled item, together with the items that arrived for key during the call before. Their
// callers share its error. The first caller's send runs for all, so the end of its context fails the others too.
//
// If ctx ends before send begins, the item is left out. If it ends later, send may still be using the item.
func (l *Lines[K, T]) Do(ctx context.Context, key K, item T, send func(context.Context, ...T) error) error {
	me := waiter[T]{item, ctx.Err}
	l.mu.Lock()
	before := l.last[key]
	if before != nil && !before.begun && len(before.waiting) < maxItems {
		before.waiting = append(before.waiting, me)
		l.mu.Unlock()
		return before.wait(ctx)
	}
	b := &batch[T]{waiting: []waiter[T]{me}, done: make(chan struct{})}
	if l.last == nil {
		l.last = map[K]*batch[T]{}
	}
	l.last[key] = b
	l.mu.Unlock()
	if l.Linger > 0 {
		backoff.Sleep(ctx, l.Linger)
	}
	if before != nil {
		_ = before.wait(ctx) // its own callers get its error
	}
	items := l.begin(b)
	b.err = ctx.Err()
	if b.err == nil {
		b.err = send(ctx, items...)
	}
	close(b.done)
	return b.err
}

func (l *Lines[K, T]) begin(b *batch[T]) (items []T) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, w := range b.waiting {
		if w.gone() == nil {
			items = append(items, w.item)
		}
	}
	b.waiting = nil
	b.begun = true
	return items
}

func (b *batch[T]) wait(ctx context.Context) error {
	turn.Wait(ctx, b.done)
	if err := ctx.Err(); err != nil { // the item may have been left out
		return err
	}
	return b.err
}
