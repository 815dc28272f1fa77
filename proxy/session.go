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

// session is one client connection and its connection to a broker. It parses requests only as far as their headers
// (request.go), and answers as far as their correlation id (response.go). The rest goes from the loop's read buffer
// straight to the other socket.
//
// Its memory is bounded. At most ClientOutboundMax plus one read is buffered for each peer, and less when memory is
// short (memory_budget.go). Above that mark the other side is paused until half has drained. One more read may wait in
// pending. One request and one answer at a time may be buffered whole, each up to MaxFrameBytes.
//
// All methods run on the loop. Every entry point calls enter and leave, and the outermost leave runs pump.
type session struct {
	p        *Proxy
	l        *loop
	log      *slog.Logger
	listener *listener
	front    *Front // the listener's, or that of the client's wave; it may be nil
	route    *route // nil until it dials
	visit    visit
	visitor  *clientnote.Client // nil until it is counted
	brokerID int32              // -1: bootstrap
	ip       netip.Addr         // of the client, for limits
	cert     *x509.Certificate  // see listener.verified; it never changes, so dials may read it
	certs    certificates

	client   eventloop.Conn
	upstream eventloop.Conn // nil until it is connected
	own      *transit.Conn  // the client's end, if the client is Lockstep's own
	dialing  context.CancelFunc
	depth    int
	closed   bool

	clientEOF    bool
	brokerEOF    bool  // the broker closed while its last answer waits for room
	brokerErr    error // the error that came with brokerEOF
	clientFull   bool  // what waits for the client is above the mark
	upstreamFull bool
	ahead        bool // see beginAnswer
	draining     bool
	aged         bool    // see connection_age.go
	ageShare     float64 // of limits.MaxAge

	asked    holding // room for requests that have to be whole
	answers  holding // and for answers
	pending  []byte  // client bytes that can't be consumed yet
	req      requestParser
	resp     responseParser
	fifo     fifo
	touched  ledger.Touched   // by the requests since the broker had last handled all
	writesTo ledger.TopicHash // the topic of a Produce that is being read
	held     heldAnswers
	waiting  *exchange // a whole handled request, until its turn comes
	x        *exchange // the exchange that runs
	state    virtual.ConnState
	known    *versions // the broker's answer to ApiVersions, or nil

	sasl       *rawSASL // not nil: the client sends, or may soon send, bare SASL tokens (logins_raw_sasl.go)
	emptyToken bool     // the next bytes of the broker may be an empty SASL token
	swap       *swap    // nil unless the listener swaps logins

	unwatch   func() // cancels the timer of watch
	unwake    func() // and that of wakeIfStuck
	stall     stall
	staleness staleness
	started   time.Time
	active    time.Time // when something last moved
	requests  int64
	iov       [3][]byte
	small     [64]byte
}

var _ eventloop.Filler = (*session)(nil)

// prebufferBytes is how much is read from a client before its broker is connected.
const prebufferBytes = 64 << 10

// newSession starts a session on the loop; client is not attached yet.
func (p *Proxy) newSession(l *loop, client eventloop.NetConn, a arrival) {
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
	s.active = s.started
	s.visit.wanted = a.brokerID
	s.swap = s.newSwap()
	s.log = p.log.With("conn", client.Remote())
	if a.brokerID >= 0 {
		s.log = s.log.With("broker", a.brokerID)
	}
	l.sessions[s] = struct{}{}
	if f := s.front; f != nil {
		f.tally.open.Add(1)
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
	s.watch()
	if p.draining.Load() { // accepted just before the listeners closed
		s.drain()
	}
}

func (s *session) enter() { s.depth++ }

// leave must be deferred. It recovers from a panic, which then ends only this connection.
func (s *session) leave() {
	if r := recover(); r != nil {
		s.fault(r)
	}
	if s.depth == 1 {
		func() {
			defer func() {
				if r := recover(); r != nil {
					s.fault(r)
				}
			}()
			s.pump()
			s.trim()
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

func (s *session) fault(r any) {
	s.log.Error("panic while serving a connection: please report it", "panic", r, "stack", string(debug.Stack()))
	s.close(ReasonInternal, fmt.Errorf("panic: %v", r))
}

// pump starts waiting exchanges and consumes the client's pending bytes until the session is blocked. An exchange is a request that the
// proxy handles itself, instead of streaming it to the broker.
func (s *session) pump() {
	for !s.closed {
		s.trim()
		switch {
		case s.waiting != nil && s.mayStartExchange():
			s.x = s.waiting
			s.waiting = nil
			s.x.start()
		case len(s.pending) > 0 && s.mayConsumePending():
			s.dropPending(s.consume(s.pending))
		case len(s.pending) > 0 && s.unproven() && s.takeUnproven():
			// The client has yet to log in at the proxy, and takeUnproven has dealt with its next frame.
		case len(s.pending) > 0 && s.screened() && s.screen():
			// Some user's password is changing, and screen has dealt with the next frame of this client's login.
		default:
			s.settle()
			return
		}
	}
}

// mayStartExchange reports whether the turn of the waiting exchange has come.
func (s *session) mayStartExchange() bool {
	switch {
	case s.x != nil || s.fifo.len() != 0:
		// An earlier request is open, in the proxy (x) or at the broker (fifo). The client must get its responses in order.
		return false
	case s.overMark(&s.clientFull, s.client):
		// The client is slow to read, and a further response would add to what is buffered for it.
		return false
	case s.holdsMuch():
		// Too many bytes of responses already wait for the other cluster to get their records (zero_loss).
		return false
	}
	return true
}

// mayConsumePending reports whether the client's bytes in pending can go on now.
func (s *session) mayConsumePending() bool {
	switch {
	case s.upstream == nil || s.blocked():
		// No broker is connected yet, or the session takes no request for now.
		return false
	case s.req.midFrame():
		// The bytes continue a request that has begun to pass. A switch or a login makes only the start of a request wait.
		return true
	}
	return !s.waits(s.pending)
}

// dropPending removes the bytes that have been consumed.
func (s *session) dropPending(n int) {
	if s.closed {
		return // pending is gone
	}
	s.l.Hold(-n)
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
		// The proxy handles an earlier request itself (an exchange), and this one must not overtake it.
		return true
	case s.asked.claim != nil:
		// The request must be buffered whole, and waits for memory.
		return true
	case s.draining:
		// The session only finishes its open requests, and then closes.
		return true
	case s.fifo.len()+len(s.held.list) >= s.p.limits().MaxInFlight:
		// The client has as many requests without a response as one connection may have.
		return true
	case s.awaitsSASL():
		// After SaslHandshake v0, only the broker's response tells whether the next frame is a bare token or a request.
		return true
	case s.unproven():
		// The client has yet to log in at the proxy. Until then, only takeUnproven takes its frames (W14).
		return true
	case s.screened():
		// Some user's password is changing, so the proxy may have to verify this login itself. Until it knows, only screen takes the
		// client's frames.
		return true
	case s.muted():
		// A response has long been held for zero_loss. Each further write would be appended, and might time out and be sent again.
		return true
	case s.paced():
		// The broker throttles this client, and reads nothing meanwhile. A switch would have to wait for a write that lay unread in the
		// broker's socket (W7).
		return true
	}
	return false
}

// settle runs when pump has nothing to start. It dials the broker, closes a session that is done, or updates which
// sides are read.
func (s *session) settle() {
	quiet := s.waiting == nil && s.x == nil && !s.hasQueued()

	needsBroker := s.upstream == nil && s.dialing == nil && len(s.pending) > 0
	if needsBroker && !s.precheck() {
		// The client's first bytes were no Kafka request, so precheck has closed the session.
		return
	}

	if s.clientEOF {
		// The client has gone. What it has sent is still passed on, because a Produce with acks=0 counts as written. The session gives
		// up if that takes too long (stuck), because a late request could undo what the client has done elsewhere since (W21).
		finished := quiet && s.nothingToPassOn()
		if finished || s.stuck() {
			s.close(ReasonClientEOF, nil)
			return
		}
	}

	if quiet && s.fifo.len()+len(s.held.list) == 0 && !s.req.midFrame() {
		// No request is open or half sent, so the session can end without losing a response.
		switch {
		case s.aged && (s.draining || len(s.pending) == 0):
			// The connection has reached its maximum age, and is idle or takes no more requests.
			s.close(s.idleReason(), nil)
			return
		case s.swap != nil && s.swap.left != nil:
			// The credential with which the client has logged in is gone.
			s.close(ReasonLoginRefused, s.swap.left)
			return
		case s.draining:
			s.close(s.drainReason())
			return
		}
	}
	s.updateReading()
}

// nothingToPassOn reports whether pending has no bytes that must still reach a broker, now that the client has gone.
func (s *session) nothingToPassOn() bool {
	switch {
	case s.dialing != nil:
		// A broker is being dialled for the client's bytes.
		return false
	case len(s.pending) == 0 || s.upstream == nil:
		// No bytes are left, or no broker is there to take them.
		return true
	}
	// Requests that the front holds back are dropped, because the client may have sent them elsewhere by now.
	return s.visit.held
}

// precheck dials the broker once the client's first bytes look like a Kafka request. It returns false if it closed the
// session.
func (s *session) precheck() bool {
	_, ok, err := protocol.ReadFrameSize(s.pending, minRequest, s.p.limits().MaxFrameBytes)
	if err != nil {
		s.badFrame(err)
		return false
	}
	if ok && len(s.pending) >= protocol.FrameSizeLen+minRequest && s.identify() {
		if int16(binary.BigEndian.Uint16(s.pending[protocol.FrameSizeLen:])) == protocol.KeyApiVersions {
			s.beginAnswer()
		}
		s.dial()
	}
	return true
}

// overMark reports whether more than the mark is buffered for c. The result stays true down to half the mark, so that
// reading does not toggle with every packet.
func (s *session) overMark(is *bool, c eventloop.Conn) bool {
	n := c.Buffered()
	if n == 0 {
		*is = false
		return false
	}
	mark := s.p.budget.mark(s.p.limits().ClientOutboundMax)
	if s.own != nil && c == s.client {
		mark = 0 // the bytes can wait in the broker's socket, and then go into the client's buffer with a single copy
	}
	if *is {
		mark /= 2
	}
	*is = n > mark
	return *is
}

// updateReading pauses and resumes both sides.
func (s *session) updateReading() {
	clientOn := len(s.pending) == 0 && s.asked.claim == nil
	if s.upstream == nil {
		clientOn = len(s.pending) < prebufferBytes
	} else {
		if !clientOn {
			// Reading normally pauses while bytes wait. But while a switch holds a request back, the front must see whether a heartbeat
			// follows it. And a login that the proxy reads itself (unproven, screened) must arrive whole in pending.
			readsAhead := s.visit.held || s.unproven() || s.screened()
			clientOn = readsAhead && len(s.pending) < prebufferBytes
		}
		clientOn = clientOn && !s.overMark(&s.upstreamFull, s.upstream)
		s.upstream.SetReading(!s.overMark(&s.clientFull, s.client) && s.answers.claim == nil && !s.holdsMuch())
	}
	s.client.SetReading(clientOn)
}

// Room checks the mark before each read, because the mark falls when memory is short.
func (s *session) Room(c eventloop.Conn) int {
	to := s.client
	full := &s.clientFull
	whole := s.resp.size > 0
	if c == s.client {
		to = s.upstream
		full = &s.upstreamFull
		whole = s.req.size > 0
	}
	if whole { // the frame already has its room
		return eventloop.ReadBufferBytes
	}
	if to != nil && s.overMark(full, to) {
		s.updateReading()
		return 0
	}
	return s.p.budget.readSize()
}

func (s *session) OnData(c eventloop.Conn, b []byte) {
	s.enter()
	defer s.leave()
	s.active = time.Now()
	if c == s.upstream {
		s.tellProgress()
		if s.answers.claim != nil { // TLS read these bytes together with the stashed ones
			s.stashAnswers(b)
			return
		}
		s.consumeAnswers(b)
		s.updateReading()
		return
	}
	s.stall.in += int64(len(b))
	if s.mayConsumeAtOnce() {
		b = b[s.consume(b):]
	}
	if len(b) > 0 && !s.closed {
		if s.pending == nil {
			s.pending = s.l.getFrame(len(b))
		}
		s.pending = append(s.pending, b...)
		s.l.Hold(len(b))
	}
}

// mayConsumeAtOnce reports whether the bytes that have just come from the client can go on without waiting in pending.
func (s *session) mayConsumeAtOnce() bool {
	switch {
	case len(s.pending) > 0:
		// They must not overtake the earlier bytes that wait there.
		return false
	case !s.blocked():
		return true
	}
	// A blocked session begins no new request, but takes the rest of one that it has begun.
	return s.req.midFrame() && s.upstream != nil
}

func (s *session) OnDrained(eventloop.Conn) {
	s.enter()
	defer s.leave()
	s.active = time.Now()
	s.updateReading()
}

func (s *session) OnEOF(c eventloop.Conn, err error) {
	s.enter()
	defer s.leave()
	if c == s.upstream {
		if errors.Is(err, io.EOF) {
			err = nil
		}
		s.tellProgress()
		if s.answers.claim != nil { // TLS may deliver the end together with the stashed bytes
			s.brokerEOF = true
			s.brokerErr = err
			return
		}
		if !s.loginRefused() {
			s.close(ReasonBrokerEOF, err)
		}
		return
	}
	// What the client sent before it went is still passed on: an acks=0
	// produce is complete when it is written.
	s.clientEOF = true
	if !errors.Is(err, io.EOF) && (s.x != nil || s.waiting != nil) {
		s.close(ReasonClientEOF, err) // nobody is there for the answer
	}
}

func (s *session) OnBroken(c eventloop.Conn, err error) {
	s.enter()
	defer s.leave()
	// OnEOF normally follows. It may not for a client that is paused while its exchange runs.
	if c == s.client && (s.x != nil || s.waiting != nil) {
		s.close(ReasonClientEOF, err)
	}
}

// watch looks from time to time whether the session has stalled. Waiting for
// the broker (a long poll, a JoinGroup) is no stall: the client has its own
// time limit for that.
func (s *session) watch() {
	lim := s.p.limits()
	s.unwatch = s.l.AfterFunc(min(lim.HandshakeTimeout, lim.IdleTimeout, lim.StalledFrameTimeout, s.nextAge(lim), waves.Renewal), func() {
		s.look()
		if !s.closed {
			s.renewFacts()
			s.visit.hearing.tryEntrance()
			s.watch()
		}
	})
}

// look closes a session that has stalled, or is too old.
func (s *session) look() {
	lim := s.p.limits()
	now := time.Now()
	quiet := now.Sub(s.active)

	// A client is not idle while it waits for a response. Nor is it while the proxy dials its broker, or while the front holds its next
	// request back (visit.held), as during a switch.
	awaitsResponse := s.fifo.len()+len(s.held.list) > 0 || s.x != nil || s.waiting != nil
	awaitsProxy := s.dialing != nil || s.visit.held
	waits := awaitsResponse || awaitsProxy

	switch {
	case s.requests == 0 && !awaitsProxy && now.Sub(s.started) >= lim.HandshakeTimeout:
		// No first request has come in time, and the proxy is not to blame for that.
		s.close(ReasonHandshakeTimeout, nil)
	case s.slowConsumer(now, lim.IdleTimeout):
		s.close(ReasonSlowConsumer, nil)
	case s.stalledFrame(now, lim.StalledFrameTimeout):
		s.close(ReasonStalledFrame, nil)
	case !waits && quiet >= lim.IdleTimeout:
		s.close(ReasonIdle, nil)
	case quiet >= lim.linger() && s.clientGone():
		s.close(ReasonClientEOF, nil)
	default:
		s.followUser()
		s.lookAtAge(lim, now)
		s.followCertificates()
	}
}

// clientGone reports whether the client has closed with requests still open. A hanging broker could keep such a session
// for a quarter of an hour, until the kernel gives up, while the client opens more and more.
func (s *session) clientGone() bool {
	if s.clientEOF {
		return true
	}
	// While bytes wait in pending, reading may be paused, so only the socket can tell that the client has closed.
	return len(s.pending) > 0 && s.client.HungUp()
}

// drain makes the session take no more requests, and end when the open ones are answered.
func (s *session) drain() {
	s.enter()
	defer s.leave()
	s.draining = true
}

// close ends the session, once. What is already on its way to either side still
// gets there, unless it is stuck.
func (s *session) close(reason CloseReason, err error) {
	if s.closed {
		return
	}
	s.closed = true
	if s.dialing != nil {
		s.dialing()
	}
	if s.unwatch != nil {
		s.unwatch()
	}
	if reason.invitesRetry(err) && s.visit.asked <= int64(s.unanswered(func(switched.Kind) bool { return true })) {
		// The client has had no response except to ApiVersions. franz-go would take an orderly close for wrong settings.
		s.inviteRetry()
	}

	delete(s.l.sessions, s)
	s.hearClose(reason)
	s.leaveFront()
	s.p.visitors.gone(s.visitor)
	s.p.sessionClosed(reason)

	attrs := []slog.Attr{slog.String("reason", reason.String()), slog.Int64("requests", s.requests)}
	if err != nil {
		attrs = append(attrs, slog.Any("err", err))
	}
	level, skipped := s.p.logged[reason].level(reason, time.Now())
	if skipped > 0 {
		attrs = append(attrs, slog.Int64("more_like_it", skipped))
	}
	s.log.LogAttrs(context.Background(), level, "connection closed", attrs...)

	if reason == ReasonMemory || reason == ReasonSlowConsumer {
		s.client.Abort() // the point is to free the buffered bytes
	} else {
		s.client.Finish(s.p.limits().linger())
	}
	s.client.AtEnd(func() { s.p.countOut(s.ip) })
	if s.upstream != nil {
		s.closeUpstream(reason)
	}
	s.abandonRequests()
	s.endSwap()
	s.release()
}

// openRequests yields the client's requests that have no answer yet, oldest first.
func (s *session) openRequests(yield func(requestHead) bool) {
	for _, a := range s.held.list {
		if !yield(a.request) {
			return
		}
	}
	for a := range s.fifo.all {
		if a.kind == respAsk || a.kind == respProof || a.kind == respLogin {
			// The client expects no response to this request. The proxy has sent it itself: to serve another request (respAsk), to
			// learn that the broker has handled a Produce with acks=0 (respProof), or to log in (respLogin).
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

// abandonRequests ends the exchanges, and stops waiting for the broker's answers.
func (s *session) abandonRequests() {
	if s.x != nil {
		s.x.over = true
	}
	for s.fifo.len() > 0 {
		if a := s.fifo.pop(); a.cb != nil && !a.x.dropped {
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

// release gives back what the session has buffered.
func (s *session) release() {
	s.endClaims()
	s.dropHeld()
	s.l.Hold(-len(s.pending))
	s.pending = nil
	s.req.release(s.l)
	s.resp.release(s.l)
}

// badFrame closes for a frame whose size or header is no Kafka client's.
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
