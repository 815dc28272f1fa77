package proxy

import (
	"errors"
	"time"

	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/eventloop"
)

// If Lockstep hangs for a while, it wakes up with old requests in its sockets. The clients have given those connections up, and have
// continued on others. Passing the old requests on would do harm (W21):
//   - An EndTxn ends a later transaction.
//   - An OffsetCommit sets a group's offsets back.
//   - A transactional Produce makes the broker refuse all later batches of that producer.
//
// The same happens if the network link to a broker fails and comes back, because the kernel goes on sending after an orderly close.
//
// So when a client has closed its connection, its requests have at most staleAfter to leave this machine, and are then dropped. An EndTxn
// is dropped at once. Its client repeats the EndTxn elsewhere, and begins the next transaction within milliseconds. Without KIP-890, the
// broker can't distinguish the two transactions. An InitProducerId is dropped at once too. It may have waited behind a cut link between
// the client and this machine, and arrived together with the close. It would then fence the producer that has long repeated it elsewhere.
//
// If an instance is cut off from the network, it doesn't notice that a client has closed its connection. A delayed EndTxn could then end a
// later transaction. A delayed InitProducerId could raise the epoch, and so fence the producer that sent it. So these two requests are
// dropped if the link to the broker is down, even if their client seems to be connected.

// staleAfter is how long a request may still be passed on if its client has closed the connection. The time counts from the connection's
// last traffic. It is not zero, because a client may send a last request and close at once, and a broker would handle that request.
const staleAfter = time.Second

var errStale = errors.New("the client has given up on requests that had to wait, so they are not passed on")

// linkTimeout is how long the proxy tries to deliver an EndTxn or an InitProducerId while the network link to the broker is down. After
// about this time, a load balancer moves the client to another instance, where the client repeats the request. If the original arrived
// after that, it could end a later transaction, or fence the producer.
const linkTimeout = 2 * time.Second

var errLinkDown = errors.New("the broker's machine doesn't acknowledge a transactional request, which must not arrive late, " +
	"so the client has to send it again")

// staleState remembers whether the client of a connection has given up on its requests. The proxy drops such requests, because they could
// do harm if they reached the broker after a delay.
type staleState struct {
	checkedAt time.Time
	stale     bool
	// sentAcks0 is set by a Produce with acks=0. The session's requests then never become stale, because the client counts such records as
	// written, and doesn't send them again.
	sentAcks0 bool
	// deliveryTimer is set while a timer runs that will drop the undelivered requests of a client that has gone (deliveryTimedOut).
	deliveryTimer bool
	// endLinkWatch cancels the timer that checks whether an EndTxn or an InitProducerId is stuck on its way to the broker (watchLink). It
	// may be nil.
	endLinkWatch func()
}

// mustNotBeLate reports whether a request does harm if it reaches the broker only shortly after its client has repeated it elsewhere.
func mustNotBeLate(key int16) bool {
	return key == protocol.KeyEndTxn || key == protocol.KeyInitProducerID
}

// stale reports whether the client's remaining requests must be dropped. That is so if the client has closed the connection, and its last
// byte arrived at least staleAfter ago. Such requests are left over if Lockstep has hung.
//
// stale checks the socket before each EndTxn and InitProducerId, and otherwise at most once in staleAfter. That is often enough, because
// the first request after a longer hang always causes a check.
func (s *session) stale(key int16) bool {
	st := &s.staleness
	if mustNotBeLate(key) && s.client.HungUp() {
		// Such a request is stale at once, because it could end the client's next transaction, or fence its producer (W21).
		st.stale = true
	}
	if now := time.Now(); !st.stale && now.Sub(st.checkedAt) >= staleAfter {
		st.checkedAt = now
		st.stale = s.client.HungUp() && eventloop.SinceLastByte(s.client) >= staleAfter
	}
	return st.stale && !st.sentAcks0
}

// timeToDeliver returns how much longer the open requests may take to reach the broker once the client has gone. bounded is false if there
// are no open requests, or if they must reach the broker however long that takes.
func (s *session) timeToDeliver() (left time.Duration, bounded bool) {
	switch {
	case s.inflight.len() == 0:
		// No request awaits a response.
		return 0, false
	case s.inflight.len() == 1 && s.inflight.head().kind == respLogin:
		// The only open request is the proxy's own login.
		return 0, false
	case s.staleness.sentAcks0:
		// The client has produced with acks=0. It counts those records as written, so they must arrive after any delay.
		return 0, false
	case s.inflight.hasAny(mustNotBeLate):
		// These get no time at all, because after a delay they could end the client's next transaction, or fence its producer (W21).
		return 0, true
	}
	return max(staleAfter-time.Since(s.lastActive), 0), true
}

// deliveryTimedOut is called after the client has closed its connection. It reports whether the time for delivering the client's remaining
// requests is up (timeToDeliver). If some time is left, it starts a timer that makes the session check again.
func (s *session) deliveryTimedOut() bool {
	left, bounded := s.timeToDeliver()
	if st := &s.staleness; left > 0 && !st.deliveryTimer {
		st.deliveryTimer = true
		s.l.AfterFunc(left, func() {
			s.enter()
			defer s.leave()
			st.deliveryTimer = false
		})
	}
	return bounded && left == 0
}

// watchLink keeps an EndTxn or an InitProducerId from reaching the broker after a long delay. It ends the session if the request has no
// response after linkTimeout, and the network link to the broker is down. watchLink is called for each request that goes to the broker.
func (s *session) watchLink(key int16) {
	if !mustNotBeLate(key) {
		return
	}
	st := &s.staleness
	if st.endLinkWatch != nil {
		st.endLinkWatch()
	}
	st.endLinkWatch = s.l.AfterFunc(linkTimeout, func() {
		st.endLinkWatch = nil
		if s.closed || !s.inflight.hasAny(mustNotBeLate) {
			return
		}
		s.enter()
		defer s.leave()
		if eventloop.Retransmits(s.upstream) {
			s.close(ReasonBrokerEOF, errLinkDown)
		} else {
			s.watchLink(key)
		}
	})
}

// closeUpstream ends the broker connection of a session that has ended. It uses a TCP reset if the open requests must no longer reach the
// broker. Only a reset makes the kernel drop the bytes that it has not delivered.
func (s *session) closeUpstream(reason CloseReason) {
	upstream := s.upstream
	switch left, bounded := s.timeToDeliver(); {
	case bounded && (left == 0 || reason == ReasonProtocolError):
		eventloop.Reset(upstream)
	case reason == ReasonProtocolError:
		upstream.Abort()
	default:
		if bounded {
			upstream.OnClose(s.l.AfterFunc(left, func() { eventloop.Reset(upstream) }))
		}
		upstream.Finish(s.p.limits().linger())
	}
}

// closeIfStale closes the session if the client has given up on the exchange's request, and reports whether it did.
func (x *exchange) closeIfStale() bool {
	if x.hdr.Key == protocol.KeyProduce {
		if p, err := x.produceHead(); err == nil && p.acks == 0 {
			x.s.staleness.sentAcks0 = true
		}
	}
	if !x.s.stale(x.hdr.Key) {
		return false
	}
	x.s.close(ReasonClientEOF, errStale)
	return true
}
