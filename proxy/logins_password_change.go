package proxy

import (
	"encoding/binary"
	"slices"

	"github.com/lockstep-kafka/lockstep/internal/logins/saslserver"
	"github.com/lockstep-kafka/lockstep/internal/logins/users"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/virtual"
)

// While a user has two passwords, the proxy takes its logins over at the cluster where they otherwise pass, because the brokers know
// only one. A client names its user only after the handshake. So until then, a new session is screened: it is blocked, and screen
// passes its frames on one at a time. Any other user's login then goes on unchanged.

// beginScreening is called whenever a session has got a broker.
func (s *session) beginScreening() {
	w := s.swap
	if w == nil || s.listener.inner != nil {
		return
	}
	unknown := !s.visit.loggedIn && w.user.Load() == nil
	w.screening = unknown && !s.swaps() && s.p.users.Table().ChangesPasswords()
}

// screened reports whether the client's next frame belongs to screen.
func (s *session) screened() bool {
	if s.swap == nil || !s.swap.screening {
		// The listener swaps no logins, or this session has no login that the proxy might have to take over.
		return false
	}
	// screen passes frames on, so it needs a broker (upstream). passing is set while passOpening does that, and that frame must not be
	// screened a second time.
	return s.upstream != nil && !s.swap.passing
}

// screen handles the next frame of a screened client, and returns false if that must wait.
func (s *session) screen() bool {
	const at = protocol.FrameSizeLen
	w, b := s.swap, s.pending
	key, least := protocol.KeySaslAuthenticate, 0
	if !w.sasl.Bare() {
		least = minRequest
	}
	size, ok, err := protocol.ReadFrameSize(b, least, saslserver.MaxFrame)
	if err != nil {
		return s.endScreening()
	}
	if !ok || len(b) < at+size {
		return s.awaitRest()
	}
	frame := b[at : at+size]
	if !w.sasl.Bare() {
		key = int16(binary.BigEndian.Uint16(frame))
	}
	opening := !w.sasl.Begun() && (key == protocol.KeyApiVersions || key == protocol.KeySaslHandshake)
	switch {
	case opening:
		return s.passOpening(key, at+size)
	case !w.sasl.ChangesPassword(frame):
		return s.endScreening()
	case s.fifo.len() > 0 || s.x != nil || s.waiting != nil: // The broker has yet to answer the handshake.
		return false
	}
	w.screening = false
	s.sasl = nil
	w.takenOver.Store(true)
	s.limitLogin()
	return true
}

// passOpening passes an ApiVersions or a handshake on to the broker. The proxy notes the handshake as if it had answered it.
func (s *session) passOpening(key int16, size int) bool {
	w := s.swap
	frame := append([]byte{}, s.pending[protocol.FrameSizeLen:size]...)
	w.passing = true
	n := s.consume(s.pending[:size])
	w.passing = false
	s.dropPending(n)
	switch {
	case n == 0:
		return false
	case n < size:
		return s.endScreening()
	case key == protocol.KeySaslHandshake && w.sasl.Take(s.p.ctx, frame).Err != nil: // That doesn't block for a handshake.
		return s.endScreening()
	}
	return true
}

func (s *session) endScreening() bool {
	s.swap.screening = false
	s.swap.sasl = saslserver.Server{Users: s.p.users, From: s.ip}
	return true
}

// leaveHalfLogin is called when the client has proven who it is. A broker that has had its handshake waits for the rest of that
// login, so the client's next request dials anew.
func (s *session) leaveHalfLogin() {
	if !s.swap.takenOver.Load() || s.closed {
		return
	}
	if s.visit.leaving { // A move has only waited for the end of the login.
		s.closeMoved()
		return
	}
	s.endSwap()
	s.endHearing()
	s.upstream.Finish(s.p.limits().linger())
	if s.front != nil {
		s.front.tally.routed.Add(-1)
	}
	s.upstream = nil
	s.upstreamFull = false
	s.route = nil
	s.known = nil
	s.state = virtual.ConnState{}
	s.brokerID = s.visit.wanted
}

// followPassed closes a session gracefully if the brokers have verified its login, and its user has got a second password since. The client
// would otherwise renew its session with a password that the brokers may no longer take (KIP-368), and such a refusal is fatal to it. On
// its new connection, the proxy takes the login over.
func (s *session) followPassed() {
	w := s.swap
	h := s.visit.hearing       // what the proxy has seen of the client's login
	table := s.p.users.Table() // the present content of the users file
	switch {
	case !table.ChangesPasswords():
		// No user has two passwords.
		return
	case table == w.table:
		// The session has been checked since the users file last changed.
		return
	case h == nil || !h.Admitted():
		// The proxy has not seen the broker accept a login, so it doesn't know the user.
		return
	case !slices.Contains(users.Mechanisms(), h.Login.Mechanism):
		// The proxy can't verify a login with this mechanism, so it could not take the next one over.
		return
	}

	w.table = table
	u := table.Find(users.ID{Username: h.Login.User})
	s.draining = s.draining || (u != nil && u.ChangesPassword())
}

// account returns the login that the proxy makes for a client at the session's broker.
func (s *session) account(c *users.Client) *users.Account {
	if s.listener.At[s.route.side].Swap {
		return c.Accounts[s.route.side]
	}
	return c.OwnAccount()
}
