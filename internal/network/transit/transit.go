// Package transit keeps timeouts from ending a transfer that is merely slow. It has one rule: a timeout is paused from the first to the
// last byte of a request or a response.
//
// The gap between two bytes extends the timeout only when the second byte has arrived. So a peer that stops sending is noticed within the
// timeout. The wait for a first byte always counts towards the timeout, so a loop of retries times out too.
//
//   - conn.go has a connection whose deadlines follow the rule.
//   - timeout.go has a context that follows the rule.
//   - client.go reports the transfers of franz-go's connections to such a context.
package transit

import (
	"context"
	"slices"
	"sync"
	"time"
)

// pausableDeadline is a deadline that moves later by the time spent transferring bytes over the network, so that a slow transfer doesn't
// time out.
type pausableDeadline struct {
	due          time.Time
	countedUntil time.Time // the end of the last counted transfer, so that overlapping transfers count only once
}

// extend moves the deadline later by the part of a transfer's duration that has not been counted yet.
func (k *pausableDeadline) extend(from, to time.Time) {
	if d := min(to.Sub(from), to.Sub(k.countedUntil)); d > 0 {
		k.due = k.due.Add(d)
		k.countedUntil = to
	}
}

// observer is a callback that is notified of the progress of network transfers, for example to extend a timeout. A context carries a linked
// list of observers, which includes the observers of its parent contexts.
type observer struct {
	moved func(from, to time.Time)
	outer *observer
}

// observerKey is the context key under which [Observe] stores the callbacks that are notified of the progress of network transfers.
type observerKey struct{}

func observerOf(ctx context.Context) *observer {
	o, _ := ctx.Value(observerKey{}).(*observer)
	return o
}

// Observe returns a context that carries the callback moved. While [Meter.Await] is in effect for that context, moved is called for each
// interval in which the meter's connections transferred bytes. moved must not block.
func Observe(ctx context.Context, moved func(from, to time.Time)) context.Context {
	return context.WithValue(ctx, observerKey{}, &observer{moved, observerOf(ctx)})
}

// Meter reports the progress of network transfers, such as those of one connection, to the contexts that are waiting for these transfers.
// The contexts can then extend their timeouts. The zero value is ready to use.
type Meter struct {
	mu      sync.Mutex
	waiting []*observer
}

// Moved notifies the waiting contexts that one transfer has made progress between the two given times.
func (m *Meter) Moved(from, to time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, o := range m.waiting {
		for ; o != nil; o = o.outer {
			o.moved(from, to)
		}
	}
}

// Await makes the meter's transfers extend ctx's timeouts, until End is called on the result. On a nil Meter, Await does nothing.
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

// Wait is a context's registration with a [Meter]. Until End is called, the network transfers that the meter tracks extend the context's
// timeouts.
type Wait struct {
	m *Meter
	o *observer
}

// End removes the registration. It must be called exactly once.
func (w Wait) End() {
	if w.m == nil {
		return
	}
	w.m.mu.Lock()
	defer w.m.mu.Unlock()
	i := slices.Index(w.m.waiting, w.o)
	w.m.waiting = slices.Delete(w.m.waiting, i, i+1)
}
