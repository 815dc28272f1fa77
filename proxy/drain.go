package proxy

import (
	"context"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/protocol"
)

// drainPace is the time per open connection over which a shutdown spreads the closing of connections. For example, 100 connections are
// closed within 5 s.
const drainPace = 50 * time.Millisecond

// drainLinger is how long a client may take to notice an orderly close. An idle client may notice the close only when it has something to
// send.
const drainLinger = time.Second

// drain ends all sessions gracefully and waits for them, for at most Limits.DrainTimeout. Each session stops taking requests at a random
// moment, so that the clients don't all reach the other instances at once. A session closes when its open requests have their responses.
// The random moments lie within the first four fifths of the timeout, or within a shorter period if there are few sessions (drainPace).
func (p *Proxy) drain() {
	p.draining.Store(true) // sessions that start now end at once
	timeout := p.limits().DrainTimeout
	spread := min(timeout*4/5, time.Duration(p.open.Load())*drainPace)
	p.log.Info("draining", "connections", p.open.Load(), "timeout", timeout)
	for _, l := range p.pool.loops {
		l.Post(func() {
			for s := range l.sessions {
				delay := time.Duration(0)
				if spread > 0 {
					delay = rand.N(spread)
				}
				l.AfterFunc(delay, func() {
					if !s.closed {
						s.drain()
					}
				})
			}
		})
	}
	hard := time.NewTimer(timeout)
	defer hard.Stop()
	var grace <-chan time.Time
	for p.open.Load() > 0 || p.pool.Connections() > 0 {
		if grace == nil && p.open.Load() == 0 {
			grace = time.After(drainLinger)
		}
		select {
		case <-p.pool.connClosed:
		case <-grace:
			if held, _ := p.pool.Buffered(); held == 0 {
				return
			}
			grace = nil // some bytes are still buffered
		case <-hard.C:
			p.log.Warn("drain timed out, closing what is left", "connections", p.open.Load())
			return
		}
	}
}

// Hurry makes Run return as soon as is safe once its context has ended. It is meant for a restart, where clients wait for the next process
// and gain nothing from a gradual drain. Run then skips Limits.DrainDelay, closes all connections together and does not wait for long
// polls. Requests that change something still get their responses, within Limits.DrainTimeout. Call Hurry before the context ends.
func (p *Proxy) Hurry() { p.hurried.Store(true) }

const (
	hurryPoll = 2 * time.Millisecond
	// hurryFirstRequest is how long a new connection may take to send its first request during a fast shutdown ([Proxy.Hurry]). If a
	// connection closes before its first response, clients blame their TLS or SASL settings.
	hurryFirstRequest = 50 * time.Millisecond
	// hurryLinger is how long the last responses may take to reach their clients.
	hurryLinger = 20 * time.Millisecond
)

// drainQuickly replaces drain if Hurry was called. It closes each session as soon as closing loses nothing for the client.
func (p *Proxy) drainQuickly() {
	began := time.Now()
	timeout := p.limits().DrainTimeout
	p.log.Info("draining", "connections", p.open.Load(), "timeout", timeout, "at_once", true)
	tick := time.NewTicker(hurryPoll)
	defer tick.Stop()
	for p.open.Load() > 0 {
		if time.Since(began) >= timeout {
			p.log.Warn("drain timed out, closing what is left", "connections", p.open.Load())
			return
		}
		var round sync.WaitGroup
		for _, l := range p.pool.loops {
			round.Add(1)
			if !l.Post(func() { defer round.Done(); l.hurry(time.Since(began) > drainLinger) }) {
				round.Done()
			}
		}
		round.Wait()
		<-tick.C
	}
	for closed := time.Now(); p.pool.Connections() > 0; <-tick.C {
		held, _ := p.pool.Buffered() // the bytes that the proxy still buffers
		waited := time.Since(closed)
		if waited > drainLinger {
			// The clients have had enough time to notice the close.
			return
		}
		if waited > hurryLinger && held == 0 {
			// No bytes are buffered any more, and the last responses have had time to reach their clients.
			return
		}
	}
}

// hurry makes the sessions of this event loop take no more requests, for a fast shutdown. If a session awaits only long polls, hurry closes
// it at once. A session that has received half a request is spared, unless late is set. late means that the shutdown has already lasted
// longer than drainLinger.
func (l *loop) hurry(late bool) {
	for s := range l.sessions {
		if s.requests == 0 && time.Since(s.started) < hurryFirstRequest {
			continue
		}
		s.drain()
		if s.closed || !s.onlyPolls() {
			// The session has closed, or awaits a response that its client must not lose, such as a Produce response. In that case it
			// closes by itself after the response.
			continue
		}
		if late || !s.req.midFrame() {
			s.close(ReasonDraining, nil)
		}
	}
}

// onlyPolls reports whether all open requests are long polls: requests that brokers keep waiting for long, and that clients can repeat
// without harm.
func (s *session) onlyPolls() bool {
	for h := range s.openRequests {
		if h.key != protocol.KeyFetch && h.key != int16(kmsg.JoinGroup) && h.key != int16(kmsg.SyncGroup) {
			return false
		}
	}
	return true
}

// closeAll ends the sessions that are left.
func (p *Proxy) closeAll() {
	for _, l := range p.pool.loops {
		l.Post(func() {
			for s := range l.sessions {
				s.close(ReasonDraining, nil)
			}
		})
	}
}

// Drain waits for all client writes to mirrored topics that began before the call. A write has ended when it has its response or has lost
// its connection. Drain may be called at any time and concurrently. It fails only when ctx ends.
//
// An instance calls Drain after it has read a partition's new state from the ledger, and before it confirms that state to the other
// instances. When Drain returns, no write that an older state allowed is still under way.
func (p *Proxy) Drain(ctx context.Context) error {
	if p.handlers == nil {
		return nil
	}
	return p.handlers.DrainWrites(ctx)
}
