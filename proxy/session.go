package proxy

import (
	"context"
	"crypto/x509"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/netip"
	"runtime/debug"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/detach/clientnote"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
	"github.com/lockstep-kafka/lockstep/internal/waves"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/eventloop"
	"github.com/lockstep-kafka/lockstep/proxy/internal/switched"
	"github.com/lockstep-kafka/lockstep/proxy/internal/virtual"
)

// session is one client connection, together with its connection to a broker. It relays requests and responses between the two. It normally
// parses requests only as far as their headers (request.go), and responses as far as their correlation id (response.go). The other bytes go
// from the event loop's read buffer straight to the other socket.
//
// A session's memory is bounded. At most ClientOutboundMax plus one read is buffered for each of its two sockets, and less when memory is
// short (memory_budget.go). Above that limit, reading from the opposite socket pauses until half of the bytes are sent. One more read may
// wait in the field pending. One request and one response at a time may be buffered whole, each up to MaxFrameBytes.
//
// All methods run on the session's event loop. Every entry point calls enter and leave. The outermost call of leave then continues any work
// that was waiting (pump).
type session struct {
	p          *Proxy
	l          *loop
	log        *slog.Logger
	listener   *listener
	front      *Front // the listener's front, or the front of the client's wave; may be nil
	route      *route // nil until the session dials a broker
	frontState frontState
	countedAs  *clientnote.Client // the client's key in Proxy.clientCounts; nil until the session is counted
	brokerID   int32              // -1 for a bootstrap connection
	ip         netip.Addr         // the client's address, for the limit per address
	cert       *x509.Certificate  // the client's verified certificate, or nil; it never changes, so dialling goroutines may read it
	certs      sessionCerts

	client   eventloop.Conn
	upstream eventloop.Conn // the broker connection; nil until it is connected
	own      *transit.Conn  // the client's end of the connection, if the client is Lockstep itself
	dialing  context.CancelFunc
	depth    int
	closed   bool

	clientEOF    bool
	brokerHeard  bool  // a byte has arrived on upstream
	brokerEOF    bool  // the broker has closed while its last response waits for memory
	brokerErr    error // the error that came with brokerEOF
	clientFull   bool  // the bytes buffered for the client are above the high-water mark
	upstreamFull bool
	// sentFirstByte is set if the client has got the first byte of its first response in advance (see sendFirstByte). That byte must not be
	// sent again.
	sentFirstByte bool
	draining      bool
	// set when the connection has reached its maximum age (connection_age.go), or when the client must log in again for a test of its login
	closeWhenIdle bool
	ageShare      float64 // this session's random fraction of Limits.MaxAge

	reqMemory  reservation // memory for requests that are buffered whole
	respMemory reservation // memory for responses that are buffered whole
	pending    []byte      // client bytes that can't be consumed yet
	req        requestParser
	resp       responseParser
	inflight   inflightQueue
	// touched has the topics of the writes that the broker may not have handled yet. A switch must read the end offsets of these topics
	// again. The set is emptied once all requests have their responses.
	touched     ledger.Touched
	writesTo    ledger.TopicHash // the topic of a Produce that is being read
	held        heldResponses
	waiting     *exchange // a buffered request that waits until all earlier requests have their responses
	x           *exchange // the request that the proxy is handling itself, or nil
	state       virtual.ConnState
	apiVersions *versionRanges // the versions in the broker's ApiVersions response, or nil

	sasl       *rawSASL   // not nil if the client sends, or may soon send, bare SASL tokens (logins_raw_sasl.go)
	emptyToken bool       // the next bytes of the broker may be an empty SASL token
	swap       *swapState // nil unless the listener swaps logins

	cancelCheck func() // cancels the timer of scheduleCheck
	cancelWake  func() // cancels the timer of wakeIfStuck
	stall       stallCheck
	staleness   staleState
	started     time.Time
	lastActive  time.Time // when bytes were last transferred
	requests    int64
	iov         [3][]byte
	small       [64]byte
}

var _ eventloop.Filler = (*session)(nil)

// prebufferBytes is how much is read from a client before its broker is connected.
const prebufferBytes = 64 << 10

// newSession starts a session on loop l, and attaches the client's connection to the loop.
func (p *Proxy) newSession(l *loop, client eventloop.NetConn, a acceptedConn) {
	s := &session{
		p:        p,
		l:        l,
		client:   client,
		own:      a.own,
		ip:       a.ip,
		cert:     a.cert,
		certs:    a.certs,
		listener: a.listener,
		front:    a.listener.front,
		brokerID: a.brokerID,
		started:  time.Now(),
		ageShare: randomShare(),
	}
	s.lastActive = s.started
	s.frontState.wantedBroker = a.brokerID
	s.swap = s.newSwap()
	s.log = p.log.With("conn", client.Remote())
	if a.brokerID >= 0 {
		s.log = s.log.With("broker", a.brokerID)
	}
	l.sessions[s] = struct{}{}
	if f := s.front; f != nil {
		f.stats.open.Add(1)
	}
	if a.upstream != nil {
		s.route = s.nextRoute()
		defer s.dialled(a.upstream, a.brokerID, nil)
	}
	if err := client.Attach(l.Loop, s, p.m.clientIn, p.m.clientOut); err != nil {
		s.close(ReasonInternal, err)
		return
	}
	s.log.Debug("client connected")
	s.scheduleCheck()
	if p.draining.Load() { // the client was accepted just before the listeners closed
		s.drain()
	}
}

func (s *session) enter() { s.depth++ }

// leave ends an event that began with enter, and must be deferred. The outermost call runs pump, which continues any work that was waiting.
// leave recovers from a panic, which then ends only this connection.
func (s *session) leave() {
	if r := recover(); r != nil {
		s.closeAfterPanic(r)
	}
	if s.depth == 1 {
		func() {
			defer func() {
				if r := recover(); r != nil {
					s.closeAfterPanic(r)
				}
			}()
			s.pump()
			s.releaseUnusedRoom()
		}()
	}
	s.depth--
}

// post runs do on the loop, unless the session has closed by then. Any goroutine may call it.
func (s *session) post(do func()) {
	s.l.Post(func() {
		s.enter()
		defer s.leave()
		if !s.closed {
			do()
		}
	})
}

func (s *session) closeAfterPanic(r any) {
	s.log.Error("panic while serving a connection: please report it", "panic", r, "stack", string(debug.Stack()))
	s.close(ReasonInternal, fmt.Errorf("panic: %v", r))
}

// pump continues the session's work until the session is blocked. It processes the client's bytes in s.pending. It also starts the exchange
// in s.waiting, which is a request that the proxy handles itself.
func (s *session) pump() {
	for !s.closed {
		s.releaseUnusedRoom()
		switch {
		case s.waiting != nil && s.mayStartExchange():
			s.x = s.waiting
			s.waiting = nil
			s.x.start()
		case len(s.pending) > 0 && s.mayConsumePending():
			s.dropPending(s.consume(s.pending))
		case len(s.pending) > 0 && s.unverified() && s.handleUnverified():
			// The client has yet to log in at the proxy, and handleUnverified has dealt with its next frame.
		case len(s.pending) > 0 && s.screened() && s.screen():
			// The proxy doesn't know yet whether this client's user is changing passwords, and s.screen has inspected the login's next
			// frame to find out.
		default:
			s.afterPump()
			return
		}
	}
}

// mayStartExchange reports whether the request in s.waiting may be handled now.
func (s *session) mayStartExchange() bool {
	switch {
	case s.x != nil || s.inflight.len() != 0:
		// An earlier request is open, in the proxy or at the broker. The client must get its responses in order.
		return false
	case s.overHighWater(&s.clientFull, s.client):
		// The client is slow to read, and a further response would add to what is buffered for it.
		return false
	case s.holdsTooMuch():
		// Too many bytes of responses are already held for zero_loss.
		return false
	}
	return true
}

// mayConsumePending reports whether the client's bytes in s.pending can be processed now.
func (s *session) mayConsumePending() bool {
	switch {
	case s.upstream == nil || s.blocked():
		// No broker is connected yet, or the session takes no request for now.
		return false
	case s.req.midFrame():
		// The bytes continue a request that has begun to pass. A switch or a login makes only the start of a request wait.
		return true
	}
	return !s.mustWait(s.pending)
}

// dropPending removes the first n bytes of s.pending, which have been consumed.
func (s *session) dropPending(n int) {
	if s.closed {
		return // close has already freed s.pending
	}
	s.l.AddBuffered(-n)
	s.pending = s.pending[:copy(s.pending, s.pending[n:])]
	if len(s.pending) == 0 { // thousands of idle clients must not each keep a buffer
		s.l.putFrame(s.pending)
		s.pending = nil
	}
}

// blocked reports whether the client's next frame has to wait.
func (s *session) blocked() bool {
	switch {
	case s.upstream == nil:
		// No broker is connected yet.
		return true
	case s.waiting != nil || s.x != nil:
		// The proxy is handling an earlier request itself, and the next request must not overtake it.
		return true
	case s.reqMemory.request != nil:
		// The request must be buffered whole, and waits for memory.
		return true
	case s.draining:
		// The session only finishes its open requests, and then closes.
		return true
	case s.inflight.len()+len(s.held.list) >= s.p.limits().MaxInFlight:
		// The client has as many requests without a response as one connection may have.
		return true
	case s.awaitsSASL():
		// After SaslHandshake v0, only the broker's response shows whether the next frame is a bare token or a request.
		return true
	case s.unverified():
		// The client has yet to log in at the proxy. Until then, only handleUnverified takes its frames (W14).
		return true
	case s.screened():
		// The proxy must verify a login itself if its user is changing passwords, because the brokers know only one of the two passwords.
		// Until this client has named its user, only s.screen may take the client's frames.
		return true
	case s.muted():
		// A response has been held for zero_loss for longer than muteAfter. The broker would append further writes, but their responses
		// would be held too. The producer might then time out and send those records again, which can duplicate them.
		return true
	case s.waitsForThrottle():
		// The broker throttles this client, and reads nothing meanwhile. A switch would have to wait for a write that lay unread in the
		// broker's socket (W7).
		return true
	}
	return false
}

// afterPump runs when the session can process no further request for now. It dials the broker, closes a session that is done, or updates
// which sockets are read.
func (s *session) afterPump() {
	noExchange := s.waiting == nil && s.x == nil && !s.hasQueued()

	needsBroker := s.upstream == nil && s.dialing == nil && len(s.pending) > 0
	if needsBroker && !s.dialIfKafka() {
		// The client's first bytes were not a Kafka request, so dialIfKafka has closed the session.
		return
	}

	if s.clientEOF {
		// The client has closed the connection. Its remaining requests are still passed on, because the client counts a Produce with acks=0
		// as written. But they are dropped if they can't be delivered soon, because a late request can do harm. For example, an old
		// OffsetCommit would overwrite offsets that the client has since committed on another connection (W21).
		finished := noExchange && s.nothingToPassOn()
		if finished || s.deliveryTimedOut() {
			s.close(ReasonClientEOF, nil)
			return
		}
	}

	if noExchange && s.inflight.len()+len(s.held.list) == 0 && !s.req.midFrame() {
		// No request is open or half sent, so the session can end without losing a response.
		switch {
		case s.closeWhenIdle && (s.draining || len(s.pending) == 0):
			// The connection was marked to close when idle. Either it is too old, or the client must reconnect so that its new login can be
			// tested at the other cluster. The connection is now idle, or takes no more requests.
			s.close(s.idleReason(), nil)
			return
		case s.swap != nil && s.swap.revoked != nil:
			// The credential with which the client has logged in is gone.
			s.close(ReasonLoginRefused, s.swap.revoked)
			return
		case s.draining:
			s.close(s.drainReason())
			return
		}
	}
	s.updateReading()
}

// nothingToPassOn reports whether s.pending has no bytes that must still reach a broker, now that the client has gone.
func (s *session) nothingToPassOn() bool {
	switch {
	case s.dialing != nil:
		// A broker is being dialled for the client's bytes.
		return false
	case len(s.pending) == 0 || s.upstream == nil:
		// No bytes are left, or no broker is there to take them.
		return true
	}
	// Requests that wait at the front are dropped, because the client may have sent them elsewhere by now.
	return s.frontState.waiting
}

// dialIfKafka dials the broker once the client's first bytes look like a Kafka request. It returns false if it has closed the session.
func (s *session) dialIfKafka() bool {
	_, ok, err := protocol.ReadFrameSize(s.pending, minRequest, s.p.limits().MaxFrameBytes)
	if err != nil {
		s.badFrame(err)
		return false
	}
	if ok && len(s.pending) >= protocol.FrameSizeLen+minRequest && s.identify() {
		if int16(binary.BigEndian.Uint16(s.pending[protocol.FrameSizeLen:])) == protocol.KeyApiVersions {
			s.sendFirstByte()
		}
		s.dial()
	}
	return true
}

// overHighWater reports whether the bytes buffered for c are above the high-water mark, and stores the result in *is. The result stays true
// down to half the high-water mark, so that reading does not toggle with every packet.
func (s *session) overHighWater(is *bool, c eventloop.Conn) bool {
	n := c.Buffered()
	if n == 0 {
		*is = false
		return false
	}
	highWater := s.p.budget.highWater(s.p.limits().ClientOutboundMax)
	if s.own != nil && c == s.client {
		// The client is Lockstep itself, so reading from the broker pauses as soon as any byte is buffered for the client. The response can
		// wait in the broker's socket instead, which saves copying it through a buffer in the proxy.
		highWater = 0
	}
	if *is {
		highWater /= 2
	}
	*is = n > highWater
	return *is
}

// updateReading pauses or resumes reading from the client and from the broker.
func (s *session) updateReading() {
	clientOn := len(s.pending) == 0 && s.reqMemory.request == nil
	if s.upstream == nil {
		clientOn = len(s.pending) < prebufferBytes
	} else {
		if !clientOn {
			// Reading from the client normally pauses while s.pending has unprocessed bytes. There are two exceptions. If a request waits
			// for a switch, the front must notice a heartbeat behind it, to keep the member in its group. And a login that the proxy reads
			// itself must arrive whole in s.pending.
			readsAhead := s.frontState.waiting || s.unverified() || s.screened()
			clientOn = readsAhead && len(s.pending) < prebufferBytes
		}
		clientOn = clientOn && !s.overHighWater(&s.upstreamFull, s.upstream)
		s.upstream.SetReading(!s.overHighWater(&s.clientFull, s.client) && s.respMemory.request == nil && !s.holdsTooMuch())
	}
	s.client.SetReading(clientOn)
}

// Room returns how many bytes the event loop may read from c now. It returns 0 if too many bytes are already buffered for the session's
// other connection. Room checks that before each read, because the limit falls when memory is short.
func (s *session) Room(c eventloop.Conn) int {
	to := s.client
	full := &s.clientFull
	whole := s.resp.size > 0
	if c == s.client {
		to = s.upstream
		full = &s.upstreamFull
		whole = s.req.size > 0
	}
	if whole { // the memory for the frame is already reserved
		return eventloop.ReadBufferBytes
	}
	if to != nil && s.overHighWater(full, to) {
		s.updateReading()
		return 0
	}
	return s.p.budget.readSize()
}

func (s *session) OnData(c eventloop.Conn, b []byte) {
	s.enter()
	defer s.leave()
	s.lastActive = time.Now()
	if c == s.upstream {
		s.brokerHeard = true
		if s.responseIsTooLate() {
			s.closeMoved()
			return
		}
		s.reportProgress()
		if s.respMemory.request != nil {
			// A response waits for memory, so reading is paused. But the TLS layer had already read these bytes, so they are kept for
			// later.
			s.stashResponses(b)
			return
		}
		s.consumeResponses(b)
		s.updateReading()
		return
	}
	s.stall.received += int64(len(b))
	if s.mayConsumeAtOnce() {
		b = b[s.consume(b):]
	}
	if len(b) > 0 && !s.closed {
		if s.pending == nil {
			s.pending = s.l.getFrame(len(b))
		}
		s.pending = append(s.pending, b...)
		s.l.AddBuffered(len(b))
	}
}

// mayConsumeAtOnce reports whether the bytes that have just come from the client can be processed now. Otherwise they must be queued in
// s.pending.
func (s *session) mayConsumeAtOnce() bool {
	switch {
	case len(s.pending) > 0:
		// The new bytes must not overtake the earlier bytes that wait in s.pending.
		return false
	case !s.blocked():
		return true
	}
	// A blocked session begins no new request, but accepts the rest of a request that has begun.
	return s.req.midFrame() && s.upstream != nil
}

func (s *session) OnDrained(eventloop.Conn) {
	s.enter()
	defer s.leave()
	s.lastActive = time.Now()
	s.updateReading()
}

func (s *session) OnEOF(c eventloop.Conn, err error) {
	s.enter()
	defer s.leave()
	if c == s.upstream {
		if errors.Is(err, io.EOF) {
			err = nil
		}
		if !s.brokerHeard {
			s.p.unanswered.Add(1)
		}
		s.reportProgress()
		if s.respMemory.request != nil {
			// A response waits for memory, so reading is paused. But the TLS layer may already have read the end of the stream. The session
			// closes after that response.
			s.brokerEOF = true
			s.brokerErr = err
			return
		}
		if !s.loginRefused() {
			s.close(ReasonBrokerEOF, err)
		}
		return
	}
	// The requests that the client sent before it closed are still passed on. For the client, a Produce with acks=0 is complete once it is
	// sent.
	s.clientEOF = true
	if !errors.Is(err, io.EOF) && (s.x != nil || s.waiting != nil) {
		s.close(ReasonClientEOF, err) // the response could not reach the client
	}
}

func (s *session) OnBroken(c eventloop.Conn, err error) {
	s.enter()
	defer s.leave()
	// OnEOF normally follows, and closes the session. But OnEOF may not be called if reading from the client is paused, as while the proxy
	// handles a request itself.
	if c == s.client && (s.x != nil || s.waiting != nil) {
		s.close(ReasonClientEOF, err)
	}
}

// scheduleCheck starts the timer that periodically checks whether the session has stalled. Waiting for the broker, as in a long poll or a
// JoinGroup, is not a stall, because the client has its own time limit for that.
func (s *session) scheduleCheck() {
	lim := s.p.limits()
	s.cancelCheck = s.l.AfterFunc(min(lim.HandshakeTimeout, lim.IdleTimeout, lim.StalledFrameTimeout, s.untilAgeCheck(lim), waves.Renewal),
		func() {
			s.checkTimeouts()
			if !s.closed {
				s.renewFacts()
				s.frontState.sampler.tryWithoutSecret()
				s.scheduleCheck()
			}
		})
}

// checkTimeouts closes the session if it has stalled or is too old. It also rechecks the session's user and certificates.
func (s *session) checkTimeouts() {
	lim := s.p.limits()
	now := time.Now()
	idle := now.Sub(s.lastActive)

	// A client is not idle while it waits for a response, while the proxy dials its broker, or while its next request waits at the front,
	// as during a switch.
	awaitsResponse := s.inflight.len()+len(s.held.list) > 0 || s.x != nil || s.waiting != nil
	awaitsProxy := s.dialing != nil || s.frontState.waiting
	waits := awaitsResponse || awaitsProxy

	switch {
	case s.requests == 0 && !awaitsProxy && now.Sub(s.started) >= lim.HandshakeTimeout:
		// No first request has come in time, and the proxy is not to blame for that.
		s.close(ReasonHandshakeTimeout, nil)
	case s.slowConsumer(now, lim.IdleTimeout):
		s.close(ReasonSlowConsumer, nil)
	case s.stalledFrame(now, lim.StalledFrameTimeout):
		s.close(ReasonStalledFrame, nil)
	case !waits && idle >= lim.IdleTimeout:
		s.close(ReasonIdle, nil)
	case idle >= lim.linger() && s.clientGone():
		s.close(ReasonClientEOF, nil)
	default:
		s.recheckUser()
		s.checkAge(lim, now)
		s.recheckCertificates()
	}
}

// clientGone reports whether the client has closed its connection while requests are still open. With a hanging broker, such a session
// could last a quarter of an hour, until the kernel gives up. Meanwhile the client would open more and more connections.
func (s *session) clientGone() bool {
	if s.clientEOF {
		return true
	}
	// While bytes wait in s.pending, reading may be paused, so only the socket's state shows that the client has closed.
	return len(s.pending) > 0 && s.client.HungUp()
}

// drain makes the session take no more requests, and close when the open requests have their responses.
func (s *session) drain() {
	s.enter()
	defer s.leave()
	s.draining = true
}

// close ends the session. Further calls do nothing. Bytes that are already on their way to the client or the broker are still delivered,
// unless the connection is stuck.
func (s *session) close(reason CloseReason, err error) {
	if s.closed {
		return
	}
	s.closed = true
	if s.dialing != nil {
		s.dialing()
	}
	if s.cancelCheck != nil {
		s.cancelCheck()
	}
	if reason.invitesRetry(err) && s.frontState.requests <= int64(s.countOpen(func(switched.RequestKind) bool { return true })) {
		// The client has had no response except to ApiVersions. After an orderly close, franz-go would conclude that its settings are
		// wrong. So the connection ends in a way that makes the client retry.
		s.inviteRetry()
	}

	delete(s.l.sessions, s)
	s.sampleClose(reason)
	s.leaveFront()
	s.p.clientCounts.remove(s.countedAs)
	s.p.sessionClosed(reason)

	attrs := []slog.Attr{slog.String("reason", reason.String()), slog.Int64("requests", s.requests)}
	if err != nil {
		attrs = append(attrs, slog.Any("err", err))
	}
	level, skipped := s.p.closeWarnings[reason].level(reason, time.Now())
	if skipped > 0 {
		attrs = append(attrs, slog.Int64("more_like_it", skipped))
	}
	s.log.LogAttrs(context.Background(), level, "connection closed", attrs...)

	if reason == ReasonMemory || reason == ReasonSlowConsumer {
		s.client.Abort() // The buffered bytes are discarded instead of sent, because this close is meant to free their memory.
	} else {
		s.client.Finish(s.p.limits().linger())
	}
	s.client.OnClose(func() { s.p.uncountSocket(s.ip) })
	if s.upstream != nil {
		s.closeUpstream(reason)
	}
	s.abandonRequests()
	s.endSwap()
	s.release()
}

// openRequests yields the client's requests whose response has not been sent to the client yet, oldest first.
func (s *session) openRequests(yield func(requestHead) bool) {
	for _, a := range s.held.list {
		if !yield(a.request) {
			return
		}
	}
	for a := range s.inflight.all {
		if a.kind == respOwn || a.kind == respProbe || a.kind == respLogin {
			// The client expects no response to this request. The proxy has sent it itself: to serve another request (respOwn), to learn
			// that the broker has handled a Produce with acks=0 (respProbe), or to log in (respLogin).
			continue
		}
		if !yield(requestHead{key: a.key, version: a.version, corr: a.corr}) {
			return
		}
	}
	for _, x := range [...]*exchange{s.x, s.waiting} {
		if x != nil && !yield(x.head()) {
			return
		}
	}
}

// abandonRequests gives up the requests that the proxy is handling itself, and stops waiting for the broker's responses.
func (s *session) abandonRequests() {
	if s.x != nil {
		s.x.ended = true
	}
	for s.inflight.len() > 0 {
		if a := s.inflight.pop(); a.cb != nil && !a.x.endedNormally {
			a.cb(nil, virtual.ErrExchangeOver)
		}
	}
	for _, x := range []*exchange{s.x, s.waiting} {
		if x != nil {
			x.release(false)
		}
	}
	s.x = nil
	s.waiting = nil
}

// release frees the session's buffers and reserved memory.
func (s *session) release() {
	s.endReservations()
	s.dropHeld()
	s.l.AddBuffered(-len(s.pending))
	s.pending = nil
	s.req.release(s.l)
	s.resp.release(s.l)
}

// badFrame closes the session because of a frame whose size or header can't come from a Kafka client.
func (s *session) badFrame(err error) {
	reason := ReasonBadFrame
	switch {
	case errors.Is(err, protocol.ErrLooksLikeTLS):
		reason = ReasonLooksLikeTLS
	case errors.Is(err, protocol.ErrLooksLikeHTTP):
		reason = ReasonLooksLikeHTTP
	case errors.Is(err, protocol.ErrLooksLikeProxy):
		reason = ReasonBadProxyHeader
	case errors.Is(err, protocol.ErrFrameTooLarge):
		reason = ReasonFrameTooLarge
	}
	s.close(reason, err)
}
