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

// If the proxy swaps a login, it first verifies the client. It then logs in at the broker before it passes on the client's first request.
//
// The proxy renews an expiring login only when it has a request to send, and needs no timer for an idle connection. That works because a
// broker still accepts a new login after the SASL session has expired, although it closes the connection at any other request (KIP-368).
//
// During the login, the client's requests wait in session.pending. They don't delay a switch, and can still move to the other cluster. But
// two kinds of waiting request already count as sent to the broker, and so delay a switch, as a slow network would:
//   - Requests that the proxy sends itself, to serve a client's request, while the login is being renewed. They are queued in brokerLogin.
//   - Requests that the client's session has relayed to a second session within this proxy (dialThrough), while that second session logs
//     in.
//
// If such a delay lasts long, closeStuckLogin ends it.

// brokerLogin is the state of the SASL login that the proxy performs on a client's behalf, on one connection to a broker. It says when the
// login must be renewed, and keeps the requests that wait for the login.
type brokerLogin struct {
	done bool
	// The login must be renewed before the SASL session expires. From renewAt on, a new request of the client waits for the renewal. The
	// proxy may still send requests of its own, to finish serving an earlier client request. From renewBy on, those wait too. Both times
	// are zero if the SASL session never expires.
	renewAt, renewBy time.Time

	running      context.CancelFunc // not nil while a goroutine logs in; nothing else may then be written to the broker
	responses    chan []byte        // carries the broker's responses to the goroutine that logs in
	lastResponse time.Time          // when the login's last response arrived; zero while a response is outstanding
	refused      bool               // a response of the login has an error code
	queued       []byte             // whole requests that are written to the broker when the login is done
	// queuedEntries is how many of the queued requests expect a response. They are the newest entries of session.inflight.
	queuedEntries int
}

// mustWait reports whether the frame at the start of b must stay in s.pending for now. There are three reasons: a switch makes the request
// wait, the session is closing, or the proxy is logging in at the broker.
func (s *session) mustWait(b []byte) bool {
	if s.waitsAtFront(b) {
		return true
	}
	s.recheckUser()
	return s.draining || s.awaitsLogin()
}

// awaitsLogin begins a login at the broker if one is due, and reports whether a login is under way. It must not be called while a request
// is half written to the broker.
func (s *session) awaitsLogin() bool { return s.swaps() && s.logInIfDue(s.swap.broker.renewAt) }

// logInIfDue begins the proxy's login at the broker if one is due, and reports whether a login is under way. The argument is the time at
// which an earlier login must be renewed. Zero means that no renewal is needed.
func (s *session) logInIfDue(from time.Time) bool {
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

// send writes a whole request to the broker, or queues it while a login is under way. The caller has already entered the request in
// s.inflight.
func (s *session) send(request [][]byte) {
	if !s.swaps() || !s.logInIfDue(s.swap.broker.renewBy) {
		s.upstream.Writev(request)
		return
	}
	b := &s.swap.broker
	for _, part := range request {
		b.queued = append(b.queued, part...)
		s.l.AddBuffered(len(part))
	}
	if !s.inflight.newestIsAcks0 {
		b.queuedEntries++
	}
}

// hasQueued reports whether a request is queued until the proxy has logged in at the broker. The rest of the session treats such a request
// as sent already.
func (s *session) hasQueued() bool { return s.swap != nil && len(s.swap.broker.queued) > 0 }

// logIn starts the login at the broker on the client's behalf. It does nothing until the proxy has verified the client. The login has no
// time limit, because the broker may rightly be busy with an earlier request, such as a JoinGroup. The requests for OAuth tokens and
// Kerberos tickets have their own limits.
func (s *session) logIn() {
	b := &s.swap.broker
	u := s.swap.user.Load()
	up := s.upstream
	if u == nil {
		return
	}
	account := s.account(u)
	// If a second session of this proxy lies between this session and the broker (dialThrough), the second session logs in. A login depends
	// on the broker's host, and on the times at which requests go to the broker. Only the second session knows both.
	b.done = account.Mechanism() == "" || s.route.through != nil
	if b.done {
		return
	}
	ctx, cancel := context.WithCancel(s.p.ctx)
	responses := make(chan []byte, 1)
	b.running = cancel
	b.responses = responses
	onLoop := func(do func()) {
		s.post(func() {
			if s.upstream == up { // otherwise the session has moved to another broker meanwhile
				do()
			}
		})
	}
	broker := kconn.Broker{Addr: up.Remote(), Version: 1, Request: func(ctx context.Context, q kmsg.Request) (kmsg.Response, error) {
		onLoop(func() { s.sendLoginRequest(q) })
		select {
		case body := <-responses:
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
		err := catchPanic(func() (err error) {
			life, err = account.LogIn(ctx, broker)
			return err
		})
		onLoop(func() {
			if err != nil {
				// The broker's refusal must not reach the client. The client would give up for good, although its own password is right.
				s.close(ReasonBrokerLoginFailed, fmt.Errorf("log in at %s for user %q (%s): %w", s.route.topology.name, u.ID, u.Place, err))
				return
			}
			s.finishLogin(life)
		})
	})
}

func (s *session) sendLoginRequest(q kmsg.Request) {
	s.swap.broker.lastResponse = time.Time{}
	a := (inflightRequest{key: q.Key(), version: q.GetVersion(), kind: respLogin})
	if s.hasQueued() {
		s.inflight.pushAhead(a, s.swap.broker.queuedEntries)
	} else {
		s.inflight.push(a)
	}
	head := protocol.AppendRequestHeader(make([]byte, protocol.FrameSizeLen, 64), q.Key(), q.GetVersion(), 0, []byte(clientid.Proxy))
	s.upstream.Writev(withSize(head, [][]byte{q.AppendTo(nil)}))
}

// onLoginResponse hands a broker's response to the goroutine that logs in. It never blocks, because a login has one request at a time.
func (s *session) onLoginResponse(body []byte) {
	b := &s.swap.broker
	b.lastResponse = time.Now()
	b.refused = !bytes.HasPrefix(body, []byte{0, 0})
	b.responses <- bytes.Clone(body)
}

// loginRefused reports whether the broker has refused the proxy's login. A broker closes the connection right after a refusal. The caller
// must ignore that close, and let the goroutine that logs in end the session. That goroutine reports the refusal in the log and the
// verdict, and makes further logins back off.
func (s *session) loginRefused() bool { return s.swap != nil && s.swap.broker.refused }

func (s *session) finishLogin(life time.Duration) {
	b := &s.swap.broker
	s.l.AddBuffered(-len(b.queued))
	s.writeUpstream(b.queued)
	*b = (brokerLogin{done: true})
	if life > 0 {
		b.renewAt = time.Now().Add(max(life/2, kconn.MinReauth))
		b.renewBy = time.Now().Add(max(life/4*3, kconn.MinReauth))
	}
}

var errNoCredentials = errors.New("a switch can't wait any longer for this login, which lacks its token or ticket, " +
	"or waits for the user's other logins")

// closeStuckLogin closes a session whose login at the broker delays a switch. It is called while the switch waits for the brokers to handle
// all requests that have passed the front f.
//
// A login is stuck if it waits for something other than the broker, such as a token endpoint. One user's login would then delay all
// clients. Closing is safe. The broker has responded to the login's handshake, so it has handled all earlier requests, and it will never
// get the later ones.
func (s *session) closeStuckLogin(f *Front) {
	if !s.swaps() || s.swap.front.Load() != f {
		// The proxy doesn't log in for this client, or the client belongs to another front.
		return
	}
	if s.listener.inProcess == nil && !s.hasQueued() {
		// No request is queued behind this login, so the switch doesn't wait for this session. That doesn't hold for an in-process session,
		// which relays the requests of a client's session (dialThrough). The switch counts all those requests as sent, so an in-process
		// session delays it even with an empty queue.
		return
	}
	if last := s.swap.broker.lastResponse; !last.IsZero() && time.Since(last) > fenceStall {
		s.close(ReasonBrokerLoginFailed, errNoCredentials)
	}
}
