package proxy

import (
	"context"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/protocol"
)

// drainPace is how much each connection adds to the time over which a drain spreads its closings.
const drainPace = 50 * time.Millisecond

// drainLinger is how long a client may take to notice that its connection was
// closed in order; an idle one may notice only when it has something to send.
const drainLinger = time.Second

// drain ends all sessions gracefully and waits for them, for at most Limits.DrainTimeout. Each session stops taking
// requests at a random moment, and closes when its open ones are answered. So the clients don't all reach the other
// instances at once. The moments lie in the first four fifths of the timeout, and closer together if there are few
// sessions (drainPace).
func (p *Proxy) drain() {
	p.draining.Store(true) // sessions that start now end at once
	timeout := p.limits().DrainTimeout
	spread := min(timeout*4/5, time.Duration(p.open.Load())*drainPace)
	p.log.Info("draining", "connections", p.open.Load(), "timeout", timeout)
	for _, l := range p.engine.loops {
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
	for p.open.Load() > 0 || p.engine.Connections() > 0 {
		if grace == nil && p.open.Load() == 0 {
			grace = time.After(drainLinger)
		}
		select {
		case <-p.engine.gone:
		case <-grace:
			if held, _ := p.engine.Held(); held == 0 {
				return
			}
			grace = nil // something is still on its way
		case <-hard.C:
			p.log.Warn("drain timed out, closing what is left", "connections", p.open.Load())
			return
		}
	}
}

// Hurry makes Run end as soon as it safely can once its context has ended. It is
// for a restart, where clients wait for the next process and gain nothing from a
// gradual drain. Run then skips Limits.DrainDelay, closes all connections together
// and does not wait for long polls. Requests that change something still get their
// answers, within Limits.DrainTimeout. Call Hurry before the context ends.
func (p *Proxy) Hurry() { p.hurried.Store(true) }

const (
	hurryPoll = 2 * time.Millisecond
	// hurryGreeting is how long a new connection may take to send a request. Clients
	// blame their TLS or SASL settings for a close before the first answer.
	hurryGreeting = 50 * time.Millisecond
	// hurryLinger is how long the last answers get to reach their clients.
	hurryLinger = 20 * time.Millisecond
)

// drainQuickly is drain after Hurry.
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
		for _, l := range p.engine.loops {
			round.Add(1)
			if !l.Post(func() { defer round.Done(); l.hurry(time.Since(began) > drainLinger) }) {
				round.Done()
			}
		}
		round.Wait()
		<-tick.C
	}
	for closed := time.Now(); p.engine.Connections() > 0; <-tick.C {
		held, _ := p.engine.Held() // the bytes that the proxy still buffers
		waited := time.Since(closed)
		if waited > drainLinger {
			// The clients have had their time to notice the close.
			return
		}
		if waited > hurryLinger && held == 0 {
			// No bytes are buffered any more, and the last responses have had time to reach their clients.
			return
		}
	}
}

// hurry closes the sessions that wait for nothing that matters. If late is set, a
// request that has not arrived whole does not matter either.
func (l *loop) hurry(late bool) {
	for s := range l.sessions {
		if s.requests == 0 && time.Since(s.started) < hurryGreeting {
			continue
		}
		s.drain()
		if s.closed || !s.onlyPolls() {
			// The session has closed, or awaits a response that its client must not lose, such as that to a Produce. It closes by itself
			// when it has got that.
			continue
		}
		if late || !s.req.midFrame() {
			s.close(ReasonDraining, nil)
		}
	}
}

// onlyPolls reports whether all open requests are of the kinds that brokers hold
// for long and that clients repeat without harm.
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
	for _, l := range p.engine.loops {
		l.Post(func() {
			for s := range l.sessions {
				s.close(ReasonDraining, nil)
			}
		})
	}
}

// Drain waits until every client write to a mirror topic that began before the call is answered or has lost its
// connection. Later writes see at least the ledger state that the caller saw. So read a new state, call Drain, and then
// acknowledge the state. Drain may be called at any time and concurrently. It fails only when ctx ends.
func (p *Proxy) Drain(ctx context.Context) error {
	if p.handlers == nil {
		return nil
	}
	return p.handlers.DrainWrites(ctx)
}
