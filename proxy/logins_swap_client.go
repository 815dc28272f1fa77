package proxy

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf"
	"github.com/lockstep-kafka/lockstep/internal/logins/saslserver"
	"github.com/lockstep-kafka/lockstep/internal/logins/users"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/clients/sampler"
)

// At a cluster that swaps logins, the proxy verifies the client itself. Until then the session is blocked, so all that the client
// sends stays in pending. Only takeUnproven takes frames from there, and it passes on nothing but ApiVersions, because the broker may be
// open to all (W14). logins_swap_broker.go has the login that follows.

// swap is the state of a session whose listener swaps logins at either cluster.
type swap struct {
	*swapClient
	table *users.Table // in which user was last found
	left  error        // not nil: its credential is gone, and the session drains

	sasl      saslserver.Server
	verifying context.CancelFunc // not nil: a goroutine has sasl
	passing   bool               // a frame from before the login is on its way through consume
	screening bool               // see logins_password_change.go
	unlimit   func()             // cancels the timer of limitLogin

	broker brokerLogin
}

// swapClient is the part that a second session shares with the first, which may run on another loop. A front may put such a second session
// between a client's own and the broker (dialThrough). Its listener has inner set.
type swapClient struct {
	user  atomic.Pointer[users.Client] // nil until the client has proven who it is
	front atomic.Pointer[Front]        // that of the first session
	// takenOver says that the proxy verifies this client although its listener passes logins at that cluster (logins_password_change.go).
	takenOver atomic.Bool
}

func (s *session) newSwap() *swap {
	switch l := s.listener; {
	case !l.swapsAnywhere():
		return nil
	case l.inner != nil:
		return &swap{swapClient: l.inner.client}
	}
	w := &swap{swapClient: &swapClient{}, sasl: saslserver.Server{Users: s.p.users, From: s.ip}}
	w.front.Store(s.front)
	return w
}

// swaps reports whether the session has a broker at which it must log in for its client.
func (s *session) swaps() bool {
	if s.swap == nil || s.upstream == nil {
		// The listener swaps logins at neither cluster, or the session has no broker yet.
		return false
	}
	// Either the listener swaps all logins at this cluster, or the proxy has taken this one over. It does that while the user has two
	// passwords, because the brokers know only one.
	return s.listener.At[s.route.side].Swap || s.swap.takenOver.Load()
}

// unproven reports whether the client has yet to show the proxy who it is.
func (s *session) unproven() bool {
	switch {
	case !s.swaps():
		// The proxy does not verify this client.
		return false
	case s.listener.inner != nil:
		// This is a second session within this process, and the client's own session verifies it.
		return false
	case s.swap.user.Load() != nil:
		// The client has proven who it is.
		return false
	}
	// The client is unproven. But passing is set while takeUnproven hands an ApiVersions to the broker, and that must not be blocked.
	return !s.swap.passing
}

// keepsLogin reports whether the client could go on at the other cluster without logging in again.
func (s *session) keepsLogin() bool {
	if !s.visit.loggedIn {
		// The client has not begun SASL, so there is no login to repeat.
		return true
	}
	// The proxy may log in there for the client only if it has verified the client here, and swaps logins there too (W14).
	bothSwap := s.listener.At[0].Swap && s.listener.At[1].Swap
	return bothSwap && !s.unproven()
}

// takeUnproven handles the next frame of an unproven client, and returns false if that must wait. Like a broker, it takes one at a time.
func (s *session) takeUnproven() bool {
	const at = protocol.FrameSizeLen
	w, b := s.swap, s.pending
	switch {
	case w.verifying != nil:
		// The previous frame of the login is still being verified.
		return false
	case s.fifo.len() > 0 || s.x != nil || s.waiting != nil:
		// An earlier request still awaits its response, from the broker (fifo) or from the proxy itself (x, waiting). Responses must keep
		// their order.
		return false
	case s.draining:
		// The session is closing, and takes no further request.
		return false
	}

	key, least := protocol.KeySaslAuthenticate, 0
	if !w.sasl.Bare() {
		least = minRequest
		if len(b) < at+least {
			return s.awaitRest()
		}
		key = int16(binary.BigEndian.Uint16(b[at:]))
	}
	// A broker with SASL answers only one ApiVersions before the login.
	versions := key == protocol.KeyApiVersions && s.known == nil && !w.sasl.Begun()
	switch {
	case w.sasl.Begun():
	case !versions && key != protocol.KeySaslHandshake:
		s.takeCertificate(key)
		return true
	case s.fenced(b):
		return false
	}
	size, ok, err := protocol.ReadFrameSize(b, least, saslserver.MaxFrame)
	switch {
	case err != nil: // its text would quote the bytes, which may be a password
		s.close(ReasonLoginRefused,
			fmt.Errorf("before its login, the client has sent what is no frame of up to %d bytes", saslserver.MaxFrame))
	case !ok || len(b) < at+size:
		return s.awaitRest()
	case versions:
		w.passing = true
		n := s.consume(b[:at+size])
		w.passing = false
		s.dropPending(n)
		return n > 0
	default:
		s.verify(key, append([]byte{}, b[at:at+size]...))
		clear(b[:at+size])
		s.dropPending(at + size)
	}
	return true
}

func (s *session) awaitRest() (closed bool) {
	if s.clientEOF {
		s.close(ReasonClientEOF, nil)
	}
	return s.closed
}

// takeCertificate lets a client in that has begun its work without SASL.
func (s *session) takeCertificate(key int16) {
	if u := s.p.users.Table().OfCertificate(s.cert); u != nil {
		s.swap.user.Store(u)
		return
	}
	err := fmt.Errorf("the client has sent %s without logging in", kmsg.NameForKey(key))
	if s.cert != nil {
		err = fmt.Errorf("%w, and the users file has no entry for its subject %.200q", err, tlsconf.Subject(s.cert))
	}
	if h := s.visit.hearing; h != nil {
		h.Closed(key, 0)
	}
	s.close(ReasonLoginRefused, err)
}

// verify has a frame of the client's login answered. That may derive keys or wait, so it runs on a goroutine.
func (s *session) verify(key int16, frame []byte) {
	w := s.swap
	s.requests++
	s.visit.note(protocol.KeySaslAuthenticate, nil)
	tell := s.hearLogin(key, frame)
	ctx, cancel := context.WithCancel(s.p.ctx)
	w.verifying = cancel
	s.p.wg.Go(func() {
		defer cancel()
		var r saslserver.Result
		err := survive(func() error {
			r = w.sasl.Take(ctx, frame)
			return r.Err
		})
		clear(frame)
		s.post(func() {
			w.verifying = nil
			tell(r)
			s.deliver(r.Frame)
			if err != nil {
				s.close(ReasonLoginRefused, err)
				return
			}
			if r.User != nil {
				w.user.Store(r.User)
				s.leaveHalfLogin()
				s.followUser() // The table may have changed during the proof.
			}
		})
	})
}

// survive turns a panic into an error, so that it ends only one connection, as it would on a loop.
func survive(work func() error) (err error) {
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("panic during a login: please report it: %v", r)
		}
	}()
	return work()
}

// hearLogin shows a frame of the login to the session's hearing, which records what the client needs of a cluster, for the checks before a
// switch. It returns the function that shows it the response.
func (s *session) hearLogin(key int16, frame []byte) func(saslserver.Result) {
	h := s.visit.hearing
	if h != nil && s.swap.sasl.Bare() {
		h.Token(frame)
		return func(r saslserver.Result) {
			if r.Frame == nil {
				h.Closed(key, 0)
			} else {
				h.TokenAnswered(len(r.Body))
			}
		}
	}
	hdr, err := protocol.ParseRequestHeader(frame)
	ignore := func(saslserver.Result) {}
	switch {
	case h == nil:
		// The proxy does not note which APIs and logins this client needs.
		return ignore
	case err != nil || !saslserver.IsSASL(key):
		// The frame is no SASL request that can be read.
		return ignore
	case !h.Wants(key, len(frame), s.active):
		// Only a sample of the requests is read, and this one is not in it.
		return ignore
	}

	h.Begin(sampler.Request{Key: key, Version: hdr.Version, Corr: hdr.CorrelationID, Size: len(frame)}, frame)
	return func(r saslserver.Result) {
		if r.Frame != nil && h.Awaits(key, hdr.CorrelationID) {
			h.Answer(key, hdr.Version, hdr.CorrelationID, r.Body)
		}
	}
}

var errNoLogin = errors.New("the client has not logged in within limits.handshake_timeout")

// limitLogin is called whenever a session has got a broker. A client with a certificate may be silent for as long as it likes.
func (s *session) limitLogin() {
	up := s.upstream
	if s.unproven() {
		s.swap.unlimit = s.l.AfterFunc(s.p.limits().HandshakeTimeout, func() {
			if s.closed || s.upstream != up || !s.unproven() {
				return
			}
			if s.visit.loggedIn || s.p.users.Table().OfCertificate(s.cert) == nil {
				s.close(ReasonHandshakeTimeout, errNoLogin)
			} else {
				s.limitLogin()
			}
		})
	}
}

// endSwap stops all that a session's logins still wait for. It is called when the session parts from its broker.
func (s *session) endSwap() {
	if w := s.swap; w != nil {
		for _, stop := range []func(){w.verifying, w.unlimit, w.broker.running} {
			if stop != nil {
				stop()
			}
		}
		s.l.Hold(-len(w.broker.queued))
		w.broker = brokerLogin{}
		w.unlimit = nil
	}
}
