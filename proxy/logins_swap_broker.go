package proxy

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/clientid"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// A session that swaps logs in at its broker before the client's first request after the proof. A broker closes the connection at
// any request that follows the end of a SASL session, but takes a new login even then (KIP-368). So an idle connection needs no timer.
//
// The client's requests wait in pending meanwhile, where they hold no fence up and can still move to the other cluster. Only those
// of an exchange that has outlasted the session are queued, which to all other code looks like a slow network. So does the wait in a second
// session (dialThrough). yieldToFence ends both if they last.

// brokerLogin is the state of the login on one connection to a broker.
type brokerLogin struct {
	done bool
	// From soon on, the client's next request waits for a new login, and from late on, every request does. Both are zero for
	// a session without an end.
	soon, late time.Time

	running context.CancelFunc // not nil: a goroutine logs in, and nothing else may be written to the broker
	answers chan []byte        // to that goroutine
	heard   time.Time          // when the last of them came; zero while the broker owes one
	refused bool               // one of them has an error code
	queued  []byte             // whole requests that are written when it is done
	behind  int                // their entries, which are the newest of the fifo
}

// waits reports whether the frame at the start of b must stay in pending, for the front or for a login.
func (s *session) waits(b []byte) bool {
	if s.fenced(b) {
		return true
	}
	s.followUser()
	return s.draining || s.awaitsLogin()
}

// awaitsLogin begins a login if one is due, and reports whether one is under way. No request may be half written.
func (s *session) awaitsLogin() bool { return s.swaps() && s.logsIn(s.swap.broker.soon) }

// logsIn begins the proxy's login at the broker if one is due, and reports whether one is under way. An earlier login must be renewed from
// the given time on, or never if that is zero.
func (s *session) logsIn(from time.Time) bool {
	b := &s.swap.broker
	switch {
	case b.running != nil:
		// A login is under way already.
	case !b.done:
		// This connection to the broker has had no login yet.
		s.logIn()
	case !from.IsZero() && !time.Now().Before(from):
		// The SASL session has a lifetime, and is due for renewal (KIP-368).
		s.logIn()
	}
	return b.running != nil
}

// send writes a whole request, after it has been entered in the fifo.
func (s *session) send(request [][]byte) {
	if !s.swaps() || !s.logsIn(s.swap.broker.late) {
		s.upstream.Writev(request)
		return
	}
	b := &s.swap.broker
	for _, part := range request {
		b.queued = append(b.queued, part...)
		s.l.Hold(len(part))
	}
	if !s.fifo.unproven {
		b.behind++
	}
}

// hasQueued reports whether a request counts as sent, and is not.
func (s *session) hasQueued() bool { return s.swap != nil && len(s.swap.broker.queued) > 0 }

// logIn does nothing before the client's proof. It has no time limit of its own: the issuers of tokens and tickets have theirs, and
// the broker may rightly be busy with an earlier request, such as a JoinGroup.
func (s *session) logIn() {
	b := &s.swap.broker
	u := s.swap.user.Load()
	up := s.upstream
	if u == nil {
		return
	}
	account := s.account(u)
	// The second session logs in, because only it knows the broker's host and when its own requests are due.
	b.done = account.Mechanism() == "" || s.route.through != nil
	if b.done {
		return
	}
	ctx, cancel := context.WithCancel(s.p.ctx)
	answers := make(chan []byte, 1)
	b.running = cancel
	b.answers = answers
	onLoop := func(do func()) {
		s.post(func() {
			if s.upstream == up { // or else the session has moved meanwhile
				do()
			}
		})
	}
	broker := kconn.Broker{Addr: up.Remote(), Version: 1, Request: func(ctx context.Context, q kmsg.Request) (kmsg.Response, error) {
		onLoop(func() { s.askForLogin(q) })
		select {
		case body := <-answers:
			r := q.ResponseKind()
			return r, protocol.DecodeBody(q.GetVersion(), body, r)
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}}
	if _, newest, ok := s.brokerVersions().get(protocol.KeySaslAuthenticate); ok {
		broker.Version = newest
	}
	s.p.wg.Go(func() {
		defer cancel()
		var life time.Duration
		err := survive(func() (err error) {
			life, err = account.LogIn(ctx, broker)
			return err
		})
		onLoop(func() {
			if err != nil {
				// The client must not hear of a refusal. It would give up for good, although its own password is right.
				s.close(ReasonBrokerLoginFailed, fmt.Errorf("log in at %s for user %q (%s): %w", s.route.topology.name, u.ID, u.Place, err))
				return
			}
			s.loggedIn(life)
		})
	})
}

func (s *session) askForLogin(q kmsg.Request) {
	s.swap.broker.heard = time.Time{}
	a := (awaited{key: q.Key(), version: q.GetVersion(), kind: respLogin})
	if s.hasQueued() {
		s.fifo.pushAhead(a, s.swap.broker.behind)
	} else {
		s.fifo.push(a)
	}
	head := protocol.AppendRequestHeader(make([]byte, protocol.FrameSizeLen, 64), q.Key(), q.GetVersion(), 0, []byte(clientid.Proxy))
	s.upstream.Writev(withSize(head, [][]byte{q.AppendTo(nil)}))
}

// loginAnswered never blocks, because a login has one request at a time.
func (s *session) loginAnswered(body []byte) {
	b := &s.swap.broker
	b.heard = time.Now()
	b.refused = !bytes.HasPrefix(body, []byte{0, 0})
	b.answers <- bytes.Clone(body)
}

// loginRefused reports whether the login is about to close the session. A broker closes right behind its refusal. If that ended
// the session first, the refusal would reach neither the log nor the verdict, and would hold no further login back.
func (s *session) loginRefused() bool { return s.swap != nil && s.swap.broker.refused }

func (s *session) loggedIn(life time.Duration) {
	b := &s.swap.broker
	s.l.Hold(-len(b.queued))
	s.passOn(b.queued)
	*b = (brokerLogin{done: true})
	if life > 0 {
		b.soon = time.Now().Add(max(life/2, kconn.MinReauth))
		b.late = time.Now().Add(max(life/4*3, kconn.MinReauth))
	}
}

var errNoCredentials = errors.New("a switch can't wait any longer for this login, which lacks its token or ticket, " +
	"or waits for the user's other logins")

// yieldToFence is called while a switch waits for the brokers to handle all requests that have passed the front f. It closes a session
// whose requests have passed, and whose login waits for something other than the broker. One user's token endpoint would otherwise hold all
// clients back. The broker has responded to the login's handshake, so it has handled all earlier requests, and it will never see the later
// ones.
func (s *session) yieldToFence(f *Front) {
	if !s.swaps() || s.swap.front.Load() != f {
		// The proxy makes no login for this client, or the client is another front's.
		return
	}
	if s.listener.inner == nil && !s.hasQueued() {
		// No request that has passed the front is queued for the login, so the switch doesn't wait for this session. That doesn't hold for
		// a second session (inner), which this process puts between a client's session and the broker. All its requests have passed the
		// front in the first one, so it counts even with an empty queue.
		return
	}
	if heard := s.swap.broker.heard; !heard.IsZero() && time.Since(heard) > fenceStall {
		s.close(ReasonBrokerLoginFailed, errNoCredentials)
	}
}
