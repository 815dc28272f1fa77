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

// If logins are swapped at a cluster, the proxy verifies the client itself. Until the client is verified, everything that it sends stays in
// session.pending, and only handleUnverified takes frames from there. Nothing but ApiVersions goes to the broker. The broker may accept
// connections without a login, and would then serve an unverified client (W14).
//
// After the verification, the proxy logs in at the broker. That code is in logins_swap_broker.go.

// swapState is the login state of one client connection whose listener swaps logins at either cluster. It covers both the proxy's
// verification of the client, and the proxy's login at the broker on the client's behalf.
type swapState struct {
	*swapClient
	table *users.Table // the content of the users file against which the session was last checked
	// revoked is set if the users file no longer has the credential with which the client logged in. The session then closes after its open
	// requests.
	revoked error

	sasl      saslserver.Server
	verifying context.CancelFunc // not nil while a goroutine uses the field sasl
	// passing is set while the proxy forwards an ApiVersions or a SaslHandshake of a client that has not logged in yet. It exempts that
	// frame from the block on such a client's requests.
	passing bool
	// screening is set until the proxy knows whether the client's user is changing passwords. If so, the proxy must verify the login itself
	// (logins_password_change.go).
	screening     bool
	cancelTimeout func() // cancels the timer of startLoginTimeout

	broker brokerLogin
}

// swapClient holds the verified user and the front of a client whose login is swapped, so that the proxy can log in for that client. It is
// safe to share between event loops. A front may relay the client's connection over a second connection within the process (dialThrough),
// and both connections need this state.
type swapClient struct {
	user  atomic.Pointer[users.Client] // nil until the proxy has verified the client
	front atomic.Pointer[Front]        // the front of the client's own session
	// takenOver is set if the proxy verifies this client, although the listener normally passes logins through to this cluster. That
	// happens while the user has both an old and a new password, because the brokers know only one (logins_password_change.go).
	takenOver atomic.Bool
}

func (s *session) newSwap() *swapState {
	switch l := s.listener; {
	case !l.swapsAnywhere():
		return nil
	case l.inProcess != nil:
		return &swapState{swapClient: l.inProcess.client}
	}
	w := &swapState{swapClient: &swapClient{}, sasl: saslserver.Server{Users: s.p.users, From: s.ip}}
	w.front.Store(s.front)
	return w
}

// swaps reports whether the session has a broker at which the proxy must log in on the client's behalf.
func (s *session) swaps() bool {
	if s.swap == nil || s.upstream == nil {
		// The listener swaps logins at neither cluster, or the session has no broker yet.
		return false
	}
	// Either the listener swaps all logins at this cluster, or the proxy has taken over this login. It takes a login over while the user
	// has two passwords, because the brokers know only one.
	return s.listener.At[s.route.side].Swap || s.swap.takenOver.Load()
}

// unverified reports whether the client has yet to log in at the proxy.
func (s *session) unverified() bool {
	switch {
	case !s.swaps():
		// The proxy does not verify this client.
		return false
	case s.listener.inProcess != nil:
		// This session only relays another session's requests within the process (dialThrough). That other session verifies the client.
		return false
	case s.swap.user.Load() != nil:
		// The proxy has verified the client.
		return false
	}
	// The client is not verified yet, so its requests are blocked. The exception is an ApiVersions that handleUnverified is forwarding to
	// the broker, which the flag s.swap.passing marks.
	return !s.swap.passing
}

// keepsLogin reports whether the client could go on at the other cluster without logging in again.
func (s *session) keepsLogin() bool {
	if !s.frontState.saslBegun {
		// The client has not begun SASL, so there is no login to repeat.
		return true
	}
	// The proxy may log in for the client at the other cluster only if it has verified the client itself, and swaps logins at both clusters
	// (W14).
	bothSwap := s.listener.At[0].Swap && s.listener.At[1].Swap
	return bothSwap && !s.unverified()
}

// handleUnverified handles the next frame of a client that has yet to log in at the proxy. It returns false if the frame must wait. Like a
// broker, it handles one frame at a time.
func (s *session) handleUnverified() bool {
	const at = protocol.FrameSizeLen
	w, b := s.swap, s.pending
	switch {
	case w.verifying != nil:
		// The previous frame of the login is still being verified.
		return false
	case s.inflight.len() > 0 || s.x != nil || s.waiting != nil:
		// An earlier request still awaits its response, from the broker or from the proxy itself. Responses must keep their order.
		return false
	case s.draining:
		// The session is closing, and takes no further request.
		return false
	}

	key, least := protocol.KeySaslAuthenticate, 0
	if !w.sasl.Headerless() {
		least = minRequest
		if len(b) < at+least {
			return s.awaitRest()
		}
		key = int16(binary.BigEndian.Uint16(b[at:]))
	}
	// A broker with SASL responds to only one ApiVersions before the login.
	versions := key == protocol.KeyApiVersions && s.apiVersions == nil && !w.sasl.Begun()
	switch {
	case w.sasl.Begun():
	case !versions && key != protocol.KeySaslHandshake:
		s.logInByCertificate(key)
		return true
	case s.waitsAtFront(b):
		return false
	}
	size, ok, err := protocol.ReadFrameSize(b, least, saslserver.MaxFrame)
	switch {
	case err != nil: // err is not logged, because its text would quote the bytes, which may be a password.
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

// logInByCertificate handles a client that sends an ordinary request without a SASL login. It accepts the client if the users file lists
// its certificate, and otherwise closes the session.
func (s *session) logInByCertificate(key int16) {
	if u := s.p.users.Table().OfCertificate(s.cert); u != nil {
		s.swap.user.Store(u)
		return
	}
	err := fmt.Errorf("the client has sent %s without logging in", kmsg.NameForKey(key))
	if s.cert != nil {
		err = fmt.Errorf("%w, and the users file has no entry for its subject %.200q", err, tlsconf.Subject(s.cert))
	}
	if h := s.frontState.sampler; h != nil {
		h.ObserveClose(key, 0)
	}
	s.close(ReasonLoginRefused, err)
}

// verify passes a frame of the client's login to the proxy's SASL server, and sends the response. The server may derive keys or wait, so it
// runs on a goroutine.
func (s *session) verify(key int16, frame []byte) {
	w := s.swap
	s.requests++
	s.frontState.trackRequest(protocol.KeySaslAuthenticate, nil)
	sampleResult := s.sampleLogin(key, frame)
	ctx, cancel := context.WithCancel(s.p.ctx)
	w.verifying = cancel
	s.p.wg.Go(func() {
		defer cancel()
		var r saslserver.Result
		err := catchPanic(func() error {
			r = w.sasl.Handle(ctx, frame)
			return r.Err
		})
		clear(frame)
		s.post(func() {
			w.verifying = nil
			sampleResult(r)
			s.deliver(r.Frame)
			if err != nil {
				s.close(ReasonLoginRefused, err)
				return
			}
			if r.User != nil {
				w.user.Store(r.User)
				s.dropHalfLogin()
				s.recheckUser() // The users file may have changed during the verification.
			}
		})
	})
}

// catchPanic runs work, and turns a panic into an error. The panic then ends only one connection, as it would on an event loop.
func catchPanic(work func() error) (err error) {
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("panic during a login: please report it: %v", r)
		}
	}()
	return work()
}

// sampleLogin passes a frame of a swapped login to the session's sampler, which collects what the client needs from a cluster. The checks
// before a switch use those findings. sampleLogin returns a function that passes the response to the sampler too.
func (s *session) sampleLogin(key int16, frame []byte) func(saslserver.Result) {
	h := s.frontState.sampler
	if h != nil && s.swap.sasl.Headerless() {
		h.ObserveToken(frame)
		return func(r saslserver.Result) {
			if r.Frame == nil {
				h.ObserveClose(key, 0)
			} else {
				h.ObserveTokenResponse(len(r.Body))
			}
		}
	}
	hdr, err := protocol.ParseRequestHeader(frame)
	ignore := func(saslserver.Result) {}
	switch {
	case h == nil:
		// The proxy doesn't sample this client's requests.
		return ignore
	case err != nil || !saslserver.IsSASL(key):
		// The frame is not a SASL request, or can't be parsed.
		return ignore
	case !h.WantsFrame(key, len(frame), s.lastActive):
		// Only a sample of the requests is read, and this one is not in it.
		return ignore
	}

	h.BeginRequest(sampler.Request{Key: key, Version: hdr.Version, Corr: hdr.CorrelationID, Size: len(frame)}, frame)
	return func(r saslserver.Result) {
		if r.Frame != nil && h.AwaitsResponse(key, hdr.CorrelationID) {
			h.ObserveBrokerResponse(key, hdr.Version, hdr.CorrelationID, r.Body)
		}
	}
}

var errNoLogin = errors.New("the client has not logged in within limits.handshake_timeout")

// startLoginTimeout closes the session unless the client logs in at the proxy within Limits.HandshakeTimeout. The time begins whenever the
// session connects to a broker. One kind of client is exempt: a client whose certificate is in the users file needs no SASL, and may stay
// silent for any time.
func (s *session) startLoginTimeout() {
	up := s.upstream
	if s.unverified() {
		s.swap.cancelTimeout = s.l.AfterFunc(s.p.limits().HandshakeTimeout, func() {
			if s.closed || s.upstream != up || !s.unverified() {
				return
			}
			if s.frontState.saslBegun || s.p.users.Table().OfCertificate(s.cert) == nil {
				s.close(ReasonHandshakeTimeout, errNoLogin)
			} else {
				s.startLoginTimeout()
			}
		})
	}
}

// endSwap cancels the session's running logins and their timer. It is called when the session gives up its broker connection.
func (s *session) endSwap() {
	if w := s.swap; w != nil {
		for _, stop := range []func(){w.verifying, w.cancelTimeout, w.broker.running} {
			if stop != nil {
				stop()
			}
		}
		s.l.AddBuffered(-len(w.broker.queued))
		w.broker = brokerLogin{}
		w.cancelTimeout = nil
	}
}
