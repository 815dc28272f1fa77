// Package transit keeps timeouts from ending a transfer that is merely slow. It has one rule: the time from the first to the last byte of a
// request or a response doesn't count towards a timeout.
//
// Whenever more bytes arrive, the timeout is extended by the time since the previous bytes. If a peer stops sending, nothing extends the
// timeout, and it expires. The wait for a first byte always counts towards the timeout, so a loop of retries times out too.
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

// extend moves the deadline later by the duration of a network transfer, so that the transfer doesn't use up the timeout. If the transfer
// overlaps an earlier one, the overlap is not added a second time.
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

// Observe returns a context with a callback that is notified of network traffic. Code that waits for a connection passes the context to
// [Meter.Await]. Until that wait ends, the callback gets each interval in which the connection was sending or receiving bytes. The callback
// must not block.
func Observe(ctx context.Context, moved func(from, to time.Time)) context.Context {
	return context.WithValue(ctx, observerKey{}, &observer{moved, observerOf(ctx)})
}

// Meter reports the progress of network transfers, such as those of one connection, to the contexts that are waiting for these transfers.
// The contexts can then extend their timeouts. The zero value is ready to use.
type Meter struct {
	mu      sync.Mutex
	waiting []*observer
}

// Moved reports that bytes were being sent or received between the two given times. Each context that is registered through [Meter.Await]
// then extends its timeouts by that interval.
func (m *Meter) Moved(from, to time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, o := range m.waiting {
		for ; o != nil; o = o.outer {
			o.moved(from, to)
		}
	}
}

// Await keeps ctx from timing out during a slow transfer on the connections that m tracks. Until End is called on the result, the time in
// which these connections send or receive bytes is added to ctx's timeouts from [WithTimeout]. On a nil Meter, Await does nothing.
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

// Wait is the handle that [Meter.Await] returns while a context waits for a network response. Until End is called, the context's timeouts
// pause whenever bytes are being sent or received, so that a slow transfer can finish.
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
