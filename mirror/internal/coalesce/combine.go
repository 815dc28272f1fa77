// Package coalesce combines the requests of concurrent callers. A broker handles the requests of one connection one at a time, and each
// write waits for replication. So if a thousand partitions each send their own request, they wait for each other.
package coalesce

import (
	"context"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ctxsync"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
)

// maxItems is the maximum number of items in one request.
const maxItems = 1000

// Batcher combines the items of concurrent callers into shared requests. Items with the same key queue up while a request for that key is
// in flight, and are then sent together. The zero value is ready for use.
type Batcher[K comparable, T any] struct {
	// Linger is the minimum time for which the first item of a request waits for further items. Set it before the first use.
	Linger time.Duration

	mu   sync.Mutex
	last map[K]*batch[T]
}

// batch is a group of items from concurrent callers that a [Batcher] sends in one request. It also holds the request's error, which all
// those callers receive.
type batch[T any] struct {
	waiting []waiter[T]
	begun   bool // the batch is being sent, and accepts no more items
	done    chan struct{}
	err     error
}

// waiter is one caller's item that waits to be sent in a shared request, with a function that reports whether the caller's context has
// ended.
type waiter[T any] struct {
	item   T
	ctxErr func() error
}

// Do passes item to send, and returns when send has returned. While one send is running, further items for the same key are collected for
// the next send, and their callers all get its error. The combined call uses the first caller's function and context. So if the first
// caller's context ends, the other callers fail too.
//
// If ctx ends before send begins, the item is not sent. If ctx ends later, send may still be using the item after Do has returned.
func (l *Batcher[K, T]) Do(ctx context.Context, key K, item T, send func(context.Context, ...T) error) error {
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
		_ = before.wait(ctx) // The previous batch's error concerns only that batch's callers.
	}
	items := l.begin(b)
	b.err = ctx.Err()
	if b.err == nil {
		b.err = send(ctx, items...)
	}
	close(b.done)
	return b.err
}

func (l *Batcher[K, T]) begin(b *batch[T]) (items []T) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, w := range b.waiting {
		if w.ctxErr() == nil {
			items = append(items, w.item)
		}
	}
	b.waiting = nil
	b.begun = true
	return items
}

func (b *batch[T]) wait(ctx context.Context) error {
	ctxsync.Wait(ctx, b.done)
	if err := ctx.Err(); err != nil { // The item may not have been sent.
		return err
	}
	return b.err
}
