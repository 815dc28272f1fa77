package proxy

import (
	"errors"
	"time"

	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/eventloop"
)

// A process that has hung wakes up with old requests in its sockets. Their clients have given those connections up, and
// have gone on elsewhere. Passed on now, an old EndTxn ends a later transaction, an old commit sets a group back, and an
// old transactional Produce makes the broker refuse all later batches of that producer (W21). The same happens if a link to
// the broker is cut and comes back, because the kernel goes on sending after an orderly close.
//
// So no request leaves this machine later than staleAfter after its client has gone. An EndTxn gets no such grace. Its client
// repeats it elsewhere and begins the next transaction within milliseconds, and without KIP-890 the broker can't tell the two apart.
//
// A site that is cut off from both its clients and the brokers doesn't learn that a client has gone. So the requests that would end
// a later transaction, or fence their own producer, don't wait behind a cut link even if their client seems to be there.

// staleAfter is the age from which a request is dropped if its client has closed the connection. A client may send a last
// request and close at once, and a broker would carry that out.
const staleAfter = time.Second

var errStale = errors.New("the client has given up on requests that had to wait, so they are not passed on")

// cutAfter is how long such a request waits. A load balancer takes about as long to move the client to another instance.
const cutAfter = 2 * time.Second

var errCutLink = errors.New("the broker's machine doesn't acknowledge a transactional request, which must not arrive late, " +
	"so the client has to send it again")

// staleness remembers whether a session's client has given up.
type staleness struct {
	looked time.Time
	is     bool
	// never is set by a Produce with acks=0. Its client counts each one as written, and sends none again.
	never bool
	// watched says that a timer will look whether the session is stuck.
	watched bool
	// endLinkWatch cancels the timer of watchLink. It may be nil.
	endLinkWatch func()
}

// stale reports whether the client's remaining requests are old, and nobody waits for their answers. It asks the socket
// once in staleAfter at most, which is at once after any longer standstill, and before each EndTxn.
func (s *session) stale(key int16) bool {
	st := &s.staleness
	if key == protocol.KeyEndTxn && s.client.HungUp() {
		// An EndTxn is stale at once, because it could end the client's next transaction (W21).
		st.is = true
	}
	if now := time.Now(); !st.is && now.Sub(st.looked) >= staleAfter {
		st.looked = now
		st.is = s.client.HungUp() && eventloop.Silence(s.client) >= staleAfter
	}
	return st.is && !st.never
}

// grace returns how much longer the requests that await a response (s.fifo) may be on their way to the broker, once the client has
// gone. bounded is false if there are none, or if they must get there however long that takes.
func (s *session) grace() (left time.Duration, bounded bool) {
	switch {
	case s.fifo.len() == 0:
		// No request awaits a response.
		return 0, false
	case s.fifo.len() == 1 && s.fifo.head().kind == respLogin:
		// The only open request is the proxy's own login, and none of the client's.
		return 0, false
	case s.staleness.never:
		// The client has produced with acks=0. It counts those records as written, so they must arrive however late.
		return 0, false
	case s.fifo.has(protocol.KeyEndTxn):
		// An EndTxn gets no time at all, because a late one could end the client's next transaction (W21).
		return 0, true
	}
	return max(staleAfter-time.Since(s.active), 0), true
}

// stuck reports whether that time is over. Otherwise the session settles again when it will be.
func (s *session) stuck() bool {
	left, bounded := s.grace()
	if st := &s.staleness; left > 0 && !st.watched {
		st.watched = true
		s.l.AfterFunc(left, func() {
			s.enter()
			defer s.leave()
			st.watched = false
		})
	}
	return bounded && left == 0
}

// watchLink is called for each request that goes to the broker. It ends the session if the request must not arrive late, and the
// link is cut.
func (s *session) watchLink(key int16) {
	if key != protocol.KeyEndTxn && key != protocol.KeyInitProducerID {
		return
	}
	st := &s.staleness
	if st.endLinkWatch != nil {
		st.endLinkWatch()
	}
	st.endLinkWatch = s.l.AfterFunc(cutAfter, func() {
		st.endLinkWatch = nil
		if s.closed || !s.fifo.has(key) {
			return
		}
		s.enter()
		defer s.leave()
		if eventloop.Retransmits(s.upstream) {
			s.close(ReasonBrokerEOF, errCutLink)
		} else {
			s.watchLink(key)
		}
	})
}

// closeUpstream ends the broker's connection of a session that has ended. Only a reset makes the kernel drop what it has not delivered.
func (s *session) closeUpstream(reason CloseReason) {
	upstream := s.upstream
	switch left, bounded := s.grace(); {
	case bounded && (left == 0 || reason == ReasonProtocolError):
		eventloop.Reset(upstream)
	case reason == ReasonProtocolError:
		upstream.Abort()
	default:
		if bounded {
			upstream.AtEnd(s.l.AfterFunc(left, func() { eventloop.Reset(upstream) }))
		}
		upstream.Finish(s.p.limits().linger())
	}
}

// dropsStale closes the session if the exchange's request is stale.
func (x *exchange) dropsStale() bool {
	if x.hdr.Key == protocol.KeyProduce {
		if p, err := x.produceHead(); err == nil && p.acks == 0 {
			x.s.staleness.never = true
		}
	}
	if !x.s.stale(x.hdr.Key) {
		return false
	}
	x.s.close(ReasonClientEOF, errStale)
	return true
}
