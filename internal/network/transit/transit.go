// Package transit keeps timeouts from ending a transfer that is merely slow. It has one rule: a timeout's clock stands
// still from the first to the last byte of a request or an answer.
//
// A pause between two bytes is excused only when the second has come, so a peer that falls silent is noticed within the
// timeout. The wait for a first byte always counts, so a loop of retries ends too.
//
//	conn.go     a connection, whose deadlines follow the rule
//	timeout.go  a context that follows it
//	client.go   tells such a context of franz-go's connections
package transit

import (
	"context"
	"slices"
	"sync"
	"time"
)

// clock is a deadline that transfers put off.
type clock struct {
	due     time.Time
	excused time.Time // up to here, so that transfers side by side count once
}

// excuse stops the clock for the time of a transfer.
func (k *clock) excuse(from, to time.Time) {
	if d := min(to.Sub(from), to.Sub(k.excused)); d > 0 {
		k.due = k.due.Add(d)
		k.excused = to
	}
}

// observer is one of those that a context carries.
type observer struct {
	moved func(from, to time.Time)
	outer *observer
}

type observerKey struct{}

func observerOf(ctx context.Context) *observer {
	o, _ := ctx.Value(observerKey{}).(*observer)
	return o
}

// Observe returns a context under which moved hears of each stretch of a transfer. moved must not block.
func Observe(ctx context.Context, moved func(from, to time.Time)) context.Context {
	return context.WithValue(ctx, observerKey{}, &observer{moved, observerOf(ctx)})
}

// Meter passes the progress of some transfers on to those who wait for them. The zero value is ready to use.
type Meter struct {
	mu      sync.Mutex
	waiting []*observer
}

// Moved says that bytes of one transfer have moved at both times.
func (m *Meter) Moved(from, to time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, o := range m.waiting {
		for ; o != nil; o = o.outer {
			o.moved(from, to)
		}
	}
}

// Await lets the transfers count for ctx's timeouts until the result is ended. A nil Meter has no transfers.
func (m *Meter) Await(ctx context.Context) Wait { return m.add(observerOf(ctx)) }

func (m *Meter) add(o *observer) Wait {
	if m == nil || o == nil {
		return Wait{}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.waiting = append(m.waiting, o)
	return Wait{m, o}
}

// Wait is the result of [Meter.Await].
type Wait struct {
	m *Meter
	o *observer
}

// End must be called once.
func (w Wait) End() {
	if w.m == nil {
		return
	}
	w.m.mu.Lock()
	defer w.m.mu.Unlock()
	i := slices.Index(w.m.waiting, w.o)
	w.m.waiting = slices.Delete(w.m.waiting, i, i+1)
}
