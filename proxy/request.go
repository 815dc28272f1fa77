package proxy

import (
	"encoding/binary"
	"errors"
	"fmt"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/clients/moved"
	"github.com/lockstep-kafka/lockstep/internal/logins/saslserver"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/held"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/guard"
)

// minRequest is the least length of a request: key, version, correlation id.
const minRequest = 8

// requestParser holds the position in the client's stream.
type requestParser struct {
	carry []byte // the start of a frame, with its size, until inspect has enough of it
	left  int    // bytes still to pass of a frame that streams
	frame []byte // the frame being buffered, without its size
	size  int    // how long it will be; 0: none is being buffered
	head  requestHead

	watched bool // the frame that streams is a Produce
	produce guard.Produce
	headers *guard.Headers // nil until a gate needs them
}

func (r *requestParser) midFrame() bool { return r.left > 0 || r.size > 0 || len(r.carry) > 0 }

// dropCarry empties carry. It may have held a login, and thousands of idle clients must not each keep a large one.
func (r *requestParser) dropCarry() {
	clear(r.carry)
	r.carry = r.carry[:0]
	if cap(r.carry) > 2*enoughToTell {
		r.carry = nil
	}
}

func (r *requestParser) release(l *loop) {
	l.Hold(-len(r.carry))
	l.holdFrame(-len(r.frame), r.size)
	l.putFrame(r.frame)
	*r = requestParser{}
}

// requestHead is what decides how a request is treated.
type requestHead struct {
	size         int // of the frame without its size field
	key, version int16
	corr         int32
	noAnswer     bool          // Produce, acks=0; only known when it streams
	timeout      time.Duration // of a Produce that streams
	verdict      verdict
	taken        bool // the route's handler wants to see it
	looked       bool // so does the front's watch
	sampled      bool // its first bytes go to the session's ear
}

type verdict uint8

const (
	reqStream verdict = iota
	reqBuffer         // a handler or the guard wants to see it
	reqLocal          // ApiVersions of a version we don't know, or SASL after a swapped login: answered here
	reqSASL           // SaslHandshake v0: looked into, passed on
	reqToken          // a bare SASL token
	reqDivert         // a SASL message for the other cluster
)

// consume takes client bytes until the end of b or until blocked at the start
// of a frame; it returns how many it took. Consecutive frames that stream go
// out in one write.
func (s *session) consume(b []byte) int {
	r := &s.req
	i, run := 0, 0 // b[run:i] is to be passed on
	again := false // carry has enough bytes now, perhaps the whole frame
	for (i < len(b) || again) && !s.closed {
		again = false
		switch {
		case r.left > 0:
			// The bytes continue a request that streams to the broker.
			n := min(r.left, len(b)-i)
			r.left -= n
			if r.watched && !s.followProduce(b[i:i+n]) {
				return i
			}
			i += n
			continue
		case r.size > 0:
			// The bytes continue a request that is being buffered.
			n := min(r.size-len(r.frame), len(b)-i)
			r.frame = s.l.appendFrame(r.frame, b[i:i+n], r.size)
			i += n
			run = i
			if len(r.frame) == r.size {
				frame := r.frame
				r.frame = nil
				r.size = 0
				s.frameComplete(r.head, frame)
			}
			continue
		}

		// A frame begins here. If a part of it is in carry, it has already been let in.
		if len(r.carry) == 0 && (s.blocked() || s.waits(b[i:])) {
			break
		}
		start := b[i:]
		if len(r.carry) > 0 {
			start = r.carry
		}
		need, head, err := s.inspectAndSample(start)
		if err != nil {
			s.passOn(b[run:i])
			s.rejectRequest(err)
			return i
		}
		if need > 0 { // need more of the header: keep its start aside
			if len(r.carry) == 0 {
				s.passOn(b[run:i])
			}
			n := min(need-len(r.carry), len(b)-i)
			r.carry = append(r.carry, b[i:i+n]...)
			s.l.Hold(n)
			i += n
			run = i
			again = len(r.carry) == need
			continue
		}

		s.staleness.never = s.staleness.never || head.noAnswer
		if head.verdict == reqStream && s.stale(head.key) {
			// The client has given this request up. Passed on now, it could end a later transaction or set a group back (W21).
			s.passOn(b[run:i])
			s.close(ReasonClientEOF, errStale)
			return i
		}
		if head.verdict == reqBuffer && !s.claimFrame(&s.asked, head.size, func() {}) {
			// The request waits in pending until there is memory to buffer it.
			s.passOn(b[run:i])
			return i
		}
		if head.verdict != reqBuffer {
			s.asked.paid = 0 // the room is not needed: the topic is no mirror's any more
		}

		s.requests++
		s.visit.note(head.key, start[protocol.FrameSizeLen:])
		s.beginTouching(head)
		s.wakeIfStuck(head)
		s.introduce(head, start)
		if h := s.visit.hearing; h != nil {
			h.hearRequest(&head, start)
		}

		total := protocol.FrameSizeLen + head.size
		if head.verdict == reqStream || head.verdict == reqToken {
			// The frame goes to the broker as its bytes come.
			if head.verdict == reqToken {
				s.tokenBegun(head)
			} else {
				s.awaitAnswer(head, held.Request{Since: s.position(), Timeout: head.timeout}, nil)
			}
			r.left = total
			r.watched = head.verdict == reqStream && head.key == protocol.KeyProduce
			if r.watched {
				r.produce.Begin(head.version, &s.route.topology.own, protocol.FrameSizeLen+minRequest)
				if head.noAnswer {
					r.produce.Heard = s.hearsAcks0()
				} else {
					s.beginHeaders(head.version, protocol.FrameSizeLen+minRequest)
				}
			}
			if n := len(r.carry); n > 0 {
				r.left -= n
				if r.watched && !s.followProduce(r.carry) {
					return i
				}
				s.passOn(r.carry)
				s.l.Hold(-n)
				r.dropCarry()
				run = i
			}
			continue
		}

		// Any other frame is buffered, without its size.
		if len(r.carry) == 0 {
			s.passOn(b[run:i])
			i += protocol.FrameSizeLen
		} else {
			r.frame = s.l.appendFrame(nil, r.carry[protocol.FrameSizeLen:], head.size)
			s.l.Hold(-len(r.carry))
			r.dropCarry()
		}
		run = i
		r.size = head.size
		r.head = head
		if len(r.frame) == r.size { // the carry was all of it
			frame := r.frame
			r.frame = nil
			r.size = 0
			s.frameComplete(head, frame)
		}
	}
	s.passOn(b[run:i])
	return i
}

func (s *session) passOn(b []byte) {
	if len(b) > 0 && !s.closed {
		s.upstream.Write(b)
	}
}

// awaitAnswer puts the request into the fifo, unless it has no answer.
func (s *session) awaitAnswer(h requestHead, q held.Request, edit moved.Edit) {
	if h.noAnswer {
		s.fifo.unproven = true
		return
	}
	a := awaited{key: h.key, version: h.version, corr: h.corr, kind: s.p.answerKind(h.key, h.version), request: q}
	if bringsRecords(h.key) {
		a.topics = s.route.topicsVersion()
	}
	if edit != nil {
		a.kind = respRewrite
		a.edit = edit
	}
	s.fifo.push(a)
	s.watchLink(h.key)
}

// errUnknownAPI is the error for a request that ApiVersions did not offer.
var errUnknownAPI = errors.New("request was not offered in ApiVersions")

// maxSmall is the largest SaslHandshake v0 (a client id and a mechanism), and the
// largest ApiVersions that is answered here: both are buffered without a claim.
const maxSmall = freeFrameBytes - 1

// enoughToTell is how much of a frame is awaited before it is buffered for the guard, which can clear most by their start.
const enoughToTell = 512

// inspect reads the start of a frame, including its size. If need > 0, it must be called again with that many bytes.
func (s *session) inspect(b []byte) (need int, h requestHead, err error) {
	if s.sasl != nil {
		if need, h, token, err := s.inspectToken(b); token {
			return need, h, err
		}
	}
	size, ok, err := protocol.ReadFrameSize(b, minRequest, s.p.limits().MaxFrameBytes)
	if err != nil {
		return 0, h, err
	}
	if !ok {
		return protocol.FrameSizeLen, h, nil
	}
	if len(b) < protocol.FrameSizeLen+minRequest {
		return protocol.FrameSizeLen + minRequest, h, nil
	}

	frame := b[protocol.FrameSizeLen:min(len(b), protocol.FrameSizeLen+size)]
	h = requestHead{
		size:    size,
		key:     int16(binary.BigEndian.Uint16(frame)),
		version: int16(binary.BigEndian.Uint16(frame[2:])),
		corr:    int32(binary.BigEndian.Uint32(frame[4:])),
	}
	api, ok := protocol.LookupAPI(h.key)
	switch {
	case !ok || !api.Advertised():
		return 0, h, fmt.Errorf("%w: key %d", errUnknownAPI, h.key)
	case h.key == protocol.KeyApiVersions && h.version > api.Max:
		if size > maxSmall {
			return 0, h, fmt.Errorf("%w: ApiVersions with %d bytes", protocol.ErrFrameTooLarge, size)
		}
		h.verdict = reqLocal
		return 0, h, nil
	case h.version < api.Min || h.version > api.Max:
		return 0, h, fmt.Errorf("%w: %s version %d, offered are %d to %d", errUnknownAPI, api.Name, h.version, api.Min, api.Max)
	}

	// Two kinds of SASL requests are buffered. If the proxy logs in at the broker on the client's behalf, it responds to a further
	// login itself. After SaslHandshake v0, bare tokens follow that would be taken for requests. The mechanism tells how many.
	loginAfterSwap := saslserver.IsSASL(h.key) && s.swaps()
	rawHandshake := h.key == protocol.KeySaslHandshake && h.version == 0
	if loginAfterSwap || rawHandshake {
		if size > maxSmall {
			return 0, h, fmt.Errorf("%w: %s with %d bytes", protocol.ErrFrameTooLarge, api.Name, size)
		}
		h.verdict = reqSASL
		if s.swaps() {
			h.verdict = reqLocal // the client is proven already, and the broker's login is not its to change
		}
		return 0, h, nil
	}

	h.looked = s.looksInto(h)
	h.taken = s.route.handler.Takes(protocol.RequestHeader{Key: h.key, Version: h.version, CorrelationID: h.corr})
	if s.needsWholeRequest(&h) {
		switch most := api.MaxHandled(s.p.limits().MaxFrameBytes); {
		case size <= most, !api.Has(protocol.TouchHandled): // only the requests of handled APIs grow when decoded
			h.verdict = reqBuffer
		default:
			return 0, h, fmt.Errorf("%w: %s with %d bytes, at most %d are looked into for mirror topics",
				protocol.ErrFrameTooLarge, api.Name, size, most)
		}
		return 0, h, nil
	}

	if guard.Concerns(h.key, h.version, frame, size) {
		// The request may change one of Lockstep's own topics, groups or transactional ids (I50).
		if len(frame) < min(size, enoughToTell) {
			return protocol.FrameSizeLen + min(size, enoughToTell), h, nil
		}
		h.verdict = reqBuffer
		return 0, h, nil
	}

	if h.key == protocol.KeyProduce {
		// The request streams, but its acks must be known first. With acks=0, the broker sends no response to wait for.
		p, n, err := readProduceHead(frame, size, api.Flexible(h.version), h.version)
		if err != nil {
			return 0, h, err
		}
		if n > 0 {
			// Ask for more than is missing now: header fields that come one by one
			// must not cost a pass over all of them each.
			return protocol.FrameSizeLen + min(size, max(n, 2*len(frame))), h, nil
		}
		h.noAnswer = p.acks == 0
		h.timeout = p.timeout
	}
	return 0, h, nil
}

// needsWholeRequest reports whether a request must be buffered whole, instead of streaming to the broker. The caller asks separately
// whether package guard, which protects Lockstep's own topics, must see it.
func (s *session) needsWholeRequest(h *requestHead) bool {
	switch {
	case h.taken:
		// The handler for this cluster may have to change the request, for example to translate a mirror topic's offsets.
		return true
	case h.looked:
		// With waves, the front records which topics and groups each client uses, and refuses those that live on the other cluster.
		return true
	case s.decider(h.key) != nil:
		// With zero_loss.transactions, the other cluster must learn a transaction's offsets and outcome before the client does (Z10).
		return true
	case s.wantedByGate(h.key):
		// With zero_loss, the hold of the response depends on what the request says, or the request may have to be refused.
		return true
	}
	// The front records a group's members, to create their seats at a later switch. It also replaces the member id of a consumer that
	// has moved with that of its seat, or the coordinator would not know it.
	return s.needsMember(*h)
}

func (s *session) rejectRequest(err error) {
	if errors.Is(err, errUnknownAPI) {
		s.close(ReasonUnknownAPI, err)
		return
	}
	s.badFrame(err)
}

// frameComplete gets a whole request that was buffered.
func (s *session) frameComplete(h requestHead, frame []byte) {
	hdr, err := protocol.ParseRequestHeader(frame)
	if h.verdict == reqDivert {
		err = s.visit.hearing.diverted.take(h, frame)
	}
	// reqLocal without SASL is an ApiVersions of a version that the proxy doesn't know. Its header may be unreadable, but the client
	// needs the response to fall back to an older version.
	malformed := err != nil && (h.verdict != reqLocal || saslserver.IsSASL(h.key))
	if malformed || h.verdict == reqDivert {
		// The frame does not go to this broker. reqDivert marks a SASL message with which the proxy tests the client's login at the
		// other cluster, and take has copied it for that.
		s.l.holdFrame(-len(frame), len(frame))
		s.l.putFrame(frame)
		if err != nil {
			s.badFrame(err)
		}
		return
	}

	if h.verdict == reqSASL {
		if err := s.rawHandshake(frame, hdr); err != nil {
			s.l.holdFrame(-len(frame), len(frame))
			s.l.putFrame(frame)
			s.rejectRequest(err)
			return
		}
		(&exchange{s: s, hdr: hdr, frame: frame}).Forward()
		return
	}

	x := &exchange{s: s, hdr: hdr, frame: frame}
	if h.verdict == reqLocal && saslserver.IsSASL(h.key) {
		x.local = saslserver.OutOfTurn(h.key, h.version).AppendTo(nil)
	} else if h.verdict == reqLocal {
		x.local = protocol.UnsupportedApiVersionsBody()
	}
	if h.key == protocol.KeyProduce {
		if err := s.watchBuffered(x); err != nil {
			x.end()
			s.badFrame(err)
			return
		}
		x.readHeaders()
		x.refuseStalled()
	}
	if h.key == protocol.KeyDeleteRecords {
		s.touchTrimmed(x)
	}
	x.guarded = guard.Concerns(h.key, h.version, frame, len(frame))
	s.lookInto(x, h)
	s.seatMember(x)
	x.watchEnding()

	// The decider is not nil if zero_loss.transactions must record the request on the other cluster.
	x.decider = s.decider(h.key)
	if x.local == nil && !x.guarded {
		// The proxy has no ready response (local), and need not check whether the request must be refused (guarded). So the request can
		// go to the broker at once (plain), unless the handler for this cluster wants to see it.
		x.plain = !h.taken || !s.concerns(x)
	}
	if x.plain && x.decider == nil {
		x.Forward()
		return
	}
	s.waiting = x
}

// concerns reports whether the route's handler must see a whole request of a kind that it takes.
func (s *session) concerns(x *exchange) bool {
	peek, ok := s.route.handler.(framePeeker)
	return !ok || peek.Concerns(x.hdr, x.frame)
}
