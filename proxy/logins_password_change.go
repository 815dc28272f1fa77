package proxy

import (
	"encoding/binary"
	"slices"

	"github.com/lockstep-kafka/lockstep/internal/logins/saslserver"
	"github.com/lockstep-kafka/lockstep/internal/logins/users"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/virtual"
)

// During a password change, the users file gives a user two passwords, but the brokers know only one of them. So the proxy verifies that
// user's logins itself, even at a cluster where logins normally pass through.
//
// A client names its user only after the SASL handshake. So the proxy inspects the first frames of each new connection, one at a time. This
// is called screening. If the user turns out to have only one password, the login passes through to the broker unchanged.

// beginScreening decides whether the proxy must read the start of the client's login, to see whether the user has two passwords. It is
// called whenever the session gets a broker.
func (s *session) beginScreening() {
	w := s.swap
	if w == nil || s.listener.inProcess != nil {
		return
	}
	unknown := !s.frontState.saslBegun && w.user.Load() == nil
	w.screening = unknown && !s.swaps() && s.p.users.Table().ChangesPasswords()
}

// screened reports whether the proxy must inspect the client's next frame (see [session.screen]), to find out which user is logging in. A
// user who is changing passwords has two of them, and the proxy must then verify the login itself.
func (s *session) screened() bool {
	if s.swap == nil || !s.swap.screening {
		// The listener swaps no logins, or the proxy has no need to find out which user logs in on this connection.
		return false
	}
	// Screening forwards frames, so it needs a broker connection. The flag s.swap.passing marks a frame that has been screened and is being
	// forwarded. That frame must not be screened a second time.
	return s.upstream != nil && !s.swap.passing
}

// screen handles the next frame of a client whose user may have two passwords. It returns false if the frame must wait.
func (s *session) screen() bool {
	const at = protocol.FrameSizeLen
	w, b := s.swap, s.pending
	key, least := protocol.KeySaslAuthenticate, 0
	if !w.sasl.Headerless() {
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
	if !w.sasl.Headerless() {
		key = int16(binary.BigEndian.Uint16(frame))
	}
	opening := !w.sasl.Begun() && (key == protocol.KeyApiVersions || key == protocol.KeySaslHandshake)
	switch {
	case opening:
		return s.forwardOpening(key, at+size)
	case !w.sasl.ChangesPassword(frame):
		return s.endScreening()
	case s.inflight.len() > 0 || s.x != nil || s.waiting != nil: // The broker has not yet responded to the SASL handshake.
		return false
	}
	w.screening = false
	s.sasl = nil
	w.takenOver.Store(true)
	s.startLoginTimeout()
	return true
}

// forwardOpening passes an ApiVersions or a SaslHandshake on to the broker. It also gives the handshake to the proxy's own SASL server, so
// that the proxy can take the login over later.
func (s *session) forwardOpening(key int16, size int) bool {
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
	case key == protocol.KeySaslHandshake && w.sasl.Handle(s.p.ctx, frame).Err != nil: // Handle doesn't block for a handshake.
		return s.endScreening()
	}
	return true
}

func (s *session) endScreening() bool {
	s.swap.screening = false
	s.swap.sasl = saslserver.Server{Users: s.p.users, From: s.ip}
	return true
}

// dropHalfLogin closes the broker connection if the proxy has verified a login itself because the user is changing passwords. The broker
// has received the client's SASL handshake, and would wait in vain for the rest of the login. The client's connection stays open, and its
// next request makes the proxy dial the broker again.
func (s *session) dropHalfLogin() {
	if !s.swap.takenOver.Load() || s.closed {
		return
	}
	if s.frontState.leaving { // A switch was waiting for this login to end, in order to move the client to the other cluster.
		s.closeMoved()
		return
	}
	s.endSwap()
	s.endSampling()
	s.upstream.Finish(s.p.limits().linger())
	if s.front != nil {
		s.front.stats.routed.Add(-1)
	}
	s.upstream = nil
	s.upstreamFull = false
	s.route = nil
	s.apiVersions = nil
	s.state = virtual.ConnState{}
	s.brokerID = s.frontState.wantedBroker
}

// drainIfPasswordChanges closes a session gracefully if the brokers have verified its login, and its user has since begun a password
// change. During such a change, the users file lists an old and a new password, but the brokers accept only one of them.
//
// On the old connection, the client would re-authenticate at the broker (KIP-368), and a refusal would be fatal to it. On a new connection,
// the proxy verifies the login itself, and accepts both passwords.
func (s *session) drainIfPasswordChanges() {
	w := s.swap
	h := s.frontState.sampler  // what the proxy has seen of the client's login
	table := s.p.users.Table() // the present content of the users file
	switch {
	case !table.ChangesPasswords():
		// No user has two passwords.
		return
	case table == w.table:
		// The session has been checked since the users file last changed.
		return
	case h == nil || !h.LoggedIn():
		// The proxy has not seen the broker accept a login, so it doesn't know the user.
		return
	case !slices.Contains(users.Mechanisms(), h.Login.Mechanism):
		// The proxy can't verify a login with this mechanism, so it could not take over the client's next login.
		return
	}

	w.table = table
	u := table.Find(users.ID{Username: h.Login.User})
	s.draining = s.draining || (u != nil && u.ChangesPassword())
}

// account returns the account with which the proxy logs in at the session's broker on behalf of client c.
func (s *session) account(c *users.Client) *users.Account {
	if s.listener.At[s.route.side].Swap {
		return c.Accounts[s.route.side]
	}
	return c.OwnAccount()
}
