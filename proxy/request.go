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

// requestParser is the state of parsing the byte stream from one client into requests. It remembers how much of the current request has
// arrived, and whether that request streams to the broker or is buffered.
type requestParser struct {
	carry []byte // collects the start of a frame, including its size field, until there are enough bytes to parse the header
	left  int    // the bytes of a streaming frame that are still to come
	frame []byte // the frame being buffered, without its size
	size  int    // the full size of the frame being buffered; 0 if there is none
	head  requestHead

	isProduce bool // the frame that streams is a Produce
	produce   guard.ProduceScanner
	headers   *guard.HeaderScanner // collects a Produce's batch headers; nil until zero loss needs them
}

func (r *requestParser) midFrame() bool { return r.left > 0 || r.size > 0 || len(r.carry) > 0 }

// dropCarry wipes and empties carry, because it may contain a password. A large buffer is freed, so that thousands of idle clients don't
// each keep one.
func (r *requestParser) dropCarry() {
	clear(r.carry)
	r.carry = r.carry[:0]
	if cap(r.carry) > 2*guardPrefixLen {
		r.carry = nil
	}
}

func (r *requestParser) release(l *loop) {
	l.AddBuffered(-len(r.carry))
	l.countFrameBytes(-len(r.frame), r.size)
	l.putFrame(r.frame)
	*r = requestParser{}
}

// requestHead holds the fields from the start of a client's request, such as its API key and version, and the proxy's decision on how to
// treat the request.
type requestHead struct {
	size         int // the frame's size without its size field
	key, version int16
	corr         int32
	noResponse   bool          // noResponse marks a Produce with acks=0. It is not set for a Produce that is buffered whole.
	timeout      time.Duration // the timeout of a Produce that streams
	kind         requestKind
	forHandler   bool // the request handler intercepts this API
	forUsage     bool // the front must read which topics and groups the request uses (waves_usage.go)
	// sampled is set if the proxy reads this request to learn which APIs, rights and logins the client relies on (clients_needs.go).
	sampled bool
}

// requestKind says how the proxy treats a client's frame: for example, whether it streams the frame to the broker, buffers it whole, or
// responds to it itself.
type requestKind uint8

const (
	reqStream requestKind = iota
	reqBuffer             // buffered whole, for example because a handler or the guard must see it
	reqLocal              // The proxy responds itself: to an unknown version of ApiVersions, or to SASL after a swapped login.
	reqSASL               // a SaslHandshake v0, which is read and then passed on
	reqToken              // a bare SASL token
	reqDivert             // a SASL message that goes to the other cluster, to test the login
)

// consume processes the client's bytes in b, and returns how many it has taken. It stops at the end of b, or at the start of a frame that
// must wait. If several consecutive frames need no buffering, consume sends them to the broker in one write.
func (s *session) consume(b []byte) int {
	r := &s.req
	i, run := 0, 0 // b[run:i] is to be passed on
	// again is set when r.carry has collected enough of a frame's start to parse it. The loop must then run once more, even if b is used
	// up.
	again := false
	for (i < len(b) || again) && !s.closed {
		again = false
		switch {
		case r.left > 0:
			// The bytes continue a request that streams to the broker.
			n := min(r.left, len(b)-i)
			r.left -= n
			if r.isProduce && !s.feedProduce(b[i:i+n]) {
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

		// A frame begins here, so check whether it must wait. If r.carry holds the frame's first bytes from an earlier read, that check was
		// made when they arrived.
		if len(r.carry) == 0 && (s.blocked() || s.mustWait(b[i:])) {
			break
		}
		start := b[i:]
		if len(r.carry) > 0 {
			start = r.carry
		}
		need, head, err := s.inspectAndSample(start)
		if err != nil {
			s.writeUpstream(b[run:i])
			s.rejectRequest(err)
			return i
		}
		if need > 0 { // More of the header is needed, so its start is kept in carry.
			if len(r.carry) == 0 {
				s.writeUpstream(b[run:i])
			}
			n := min(need-len(r.carry), len(b)-i)
			r.carry = append(r.carry, b[i:i+n]...)
			s.l.AddBuffered(n)
			i += n
			run = i
			again = len(r.carry) == need
			continue
		}

		s.staleness.sentAcks0 = s.staleness.sentAcks0 || head.noResponse
		if head.kind == reqStream && s.stale(head.key) {
			// The client has given this request up. If the request were passed on now, it could end a later transaction or set a group's
			// offsets back (W21).
			s.writeUpstream(b[run:i])
			s.close(ReasonClientEOF, errStale)
			return i
		}
		if head.kind == reqBuffer && !s.reserveFrame(&s.reqMemory, head.size, func() {}) {
			// The request stays in s.pending until there is memory to buffer it.
			s.writeUpstream(b[run:i])
			return i
		}
		if head.kind != reqBuffer {
			// The request may have been granted memory for buffering, and then ceased to need it, because its topic is no longer mirrored.
			s.reqMemory.grantedSize = 0
		}

		s.requests++
		s.frontState.trackRequest(head.key, start[protocol.FrameSizeLen:])
		s.trackWrittenTopics(head)
		s.wakeIfStuck(head)
		s.countClient(head, start)
		if h := s.frontState.sampler; h != nil {
			h.sampleRequest(&head, start)
		}

		total := protocol.FrameSizeLen + head.size
		if head.kind == reqStream || head.kind == reqToken {
			// The frame goes to the broker as its bytes come.
			if head.kind == reqToken {
				s.onClientToken(head)
			} else {
				s.awaitResponse(head, held.Request{Since: s.journalPosition(), Timeout: head.timeout}, nil)
			}
			r.left = total
			r.isProduce = head.kind == reqStream && head.key == protocol.KeyProduce
			if r.isProduce {
				r.produce.Begin(head.version, &s.route.topology.ownTopics, protocol.FrameSizeLen+minRequest)
				if head.noResponse {
					r.produce.OnTopic = s.acks0Callback()
				} else {
					s.beginHeaders(head.version, protocol.FrameSizeLen+minRequest)
				}
			}
			if n := len(r.carry); n > 0 {
				r.left -= n
				if r.isProduce && !s.feedProduce(r.carry) {
					return i
				}
				s.writeUpstream(r.carry)
				s.l.AddBuffered(-n)
				r.dropCarry()
				run = i
			}
			continue
		}

		// Any other frame is buffered, without its size.
		if len(r.carry) == 0 {
			s.writeUpstream(b[run:i])
			i += protocol.FrameSizeLen
		} else {
			r.frame = s.l.appendFrame(nil, r.carry[protocol.FrameSizeLen:], head.size)
			s.l.AddBuffered(-len(r.carry))
			r.dropCarry()
		}
		run = i
		r.size = head.size
		r.head = head
		if len(r.frame) == r.size { // carry held the whole frame
			frame := r.frame
			r.frame = nil
			r.size = 0
			s.frameComplete(head, frame)
		}
	}
	s.writeUpstream(b[run:i])
	return i
}

func (s *session) writeUpstream(b []byte) {
	if len(b) > 0 && !s.closed {
		s.upstream.Write(b)
	}
}

// awaitResponse enters a request in s.inflight, unless the request gets no response.
func (s *session) awaitResponse(h requestHead, q held.Request, edit moved.Edit) {
	if h.noResponse {
		s.inflight.newestIsAcks0 = true
		return
	}
	a := inflightRequest{key: h.key, version: h.version, corr: h.corr, kind: s.p.responseKind(h.key, h.version), request: q}
	if returnsRecords(h.key) {
		a.topicsVersion = s.route.topicsVersion()
	}
	if edit != nil {
		a.kind = respRewrite
		a.edit = edit
	}
	s.inflight.push(a)
	s.watchLink(h.key)
}

// errUnknownAPI is the error for a request that ApiVersions did not offer.
var errUnknownAPI = errors.New("request was not offered in ApiVersions")

// maxSmallFrame is the size limit for a SaslHandshake v0 (a client id and a mechanism), and for an ApiVersions to which the proxy responds
// itself. The proxy buffers both whole. A frame of this size is too small to need a reservation under limits.proxy_memory.
const maxSmallFrame = largeFrameBytes - 1

// guardPrefixLen is how many bytes of a request the proxy reads to decide whether the request may change one of Lockstep's own topics,
// groups or transactional ids. If it may, the request is buffered, and package guard checks it. For most requests, these bytes rule that
// out, and no buffering is needed.
const guardPrefixLen = 512

// inspect reads the start of a frame, including its size field, and decides how to treat the request. If need > 0, inspect must be called
// again with that many bytes.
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
		if size > maxSmallFrame {
			return 0, h, fmt.Errorf("%w: ApiVersions with %d bytes", protocol.ErrFrameTooLarge, size)
		}
		h.kind = reqLocal
		return 0, h, nil
	case h.version < api.Min || h.version > api.Max:
		return 0, h, fmt.Errorf("%w: %s version %d, offered are %d to %d", errUnknownAPI, api.Name, h.version, api.Min, api.Max)
	}

	// Two kinds of SASL request are buffered. First, a client whose login is swapped may try to log in again, and the proxy responds to
	// that attempt itself. Second, the proxy must read the mechanism in a SaslHandshake v0. The mechanism determines how many bare tokens
	// follow, and those tokens must not be mistaken for requests.
	loginAfterSwap := saslserver.IsSASL(h.key) && s.swaps()
	rawHandshake := h.key == protocol.KeySaslHandshake && h.version == 0
	if loginAfterSwap || rawHandshake {
		if size > maxSmallFrame {
			return 0, h, fmt.Errorf("%w: %s with %d bytes", protocol.ErrFrameTooLarge, api.Name, size)
		}
		h.kind = reqSASL
		if s.swaps() {
			h.kind = reqLocal // The proxy has already verified the client, and the client may not change the login at the broker.
		}
		return 0, h, nil
	}

	h.forUsage = s.needsUsage(h)
	h.forHandler = s.route.handler.Intercepts(protocol.RequestHeader{Key: h.key, Version: h.version, CorrelationID: h.corr})
	if s.needsWholeRequest(&h) {
		switch most := api.MaxHandled(s.p.limits().MaxFrameBytes); {
		case size <= most, !api.Has(protocol.TouchHandled):
			// api.MaxHandled can be smaller than limits.max_frame_bytes, because decoding takes many times a request's size. So it applies
			// only to APIs that a handler decodes.
			h.kind = reqBuffer
		default:
			return 0, h, fmt.Errorf("%w: %s with %d bytes, at most %d are looked into for mirror topics",
				protocol.ErrFrameTooLarge, api.Name, size, most)
		}
		return 0, h, nil
	}

	if guard.NeedsCheck(h.key, h.version, frame, size) {
		// The request may change one of Lockstep's own topics, groups or transactional ids (I50).
		if len(frame) < min(size, guardPrefixLen) {
			return protocol.FrameSizeLen + min(size, guardPrefixLen), h, nil
		}
		h.kind = reqBuffer
		return 0, h, nil
	}

	if h.key == protocol.KeyProduce {
		// The request streams, but its acks must be known first. With acks=0, the broker sends no response to wait for.
		p, n, err := readProduceHead(frame, size, api.Flexible(h.version), h.version)
		if err != nil {
			return 0, h, err
		}
		if n > 0 {
			// Require more bytes than are missing now. Otherwise, if the header's fields arrive one by one, each would cost a new pass over
			// the whole header.
			return protocol.FrameSizeLen + min(size, max(n, 2*len(frame))), h, nil
		}
		h.noResponse = p.acks == 0
		h.timeout = p.timeout
	}
	return 0, h, nil
}

// needsWholeRequest reports whether a request must be buffered whole, instead of streaming to the broker. The caller asks separately
// whether package guard, which protects Lockstep's own topics, must see it.
func (s *session) needsWholeRequest(h *requestHead) bool {
	switch {
	case h.forHandler:
		// The handler for this cluster may have to change the request, for example to translate a mirrored topic's offsets.
		return true
	case h.forUsage:
		// With waves, the front records which topics and groups each client uses, and refuses those that belong to the other cluster.
		return true
	case s.txnRecorder(h.key) != nil:
		// With zero_loss.transactions, a transaction's offsets and outcome must be stored on the other cluster before the client gets the
		// response (Z10).
		return true
	case s.neededByZeroLoss(h.key):
		// With zero_loss, the hold of the response depends on what the request says, or the request may have to be refused.
		return true
	}
	// The front records a group's members, to create their seats at a later switch. It also replaces the member id of a moved consumer with
	// the id of its seat, because the coordinator doesn't have the old id.
	return s.needsMember(*h)
}

func (s *session) rejectRequest(err error) {
	if errors.Is(err, errUnknownAPI) {
		s.close(ReasonUnknownAPI, err)
		return
	}
	s.badFrame(err)
}

// frameComplete handles a buffered request once all of it has arrived.
func (s *session) frameComplete(h requestHead, frame []byte) {
	hdr, err := protocol.ParseRequestHeader(frame)
	if h.kind == reqDivert {
		err = s.frontState.sampler.diverted.forward(h, frame)
	}
	// A header that can't be parsed is an error. The exception is an ApiVersions of an unknown version. The proxy must respond to it, so
	// that the client can fall back to an older version.
	malformed := err != nil && (h.kind != reqLocal || saslserver.IsSASL(h.key))
	if malformed || h.kind == reqDivert {
		// The frame does not go to this broker. It is either malformed, or a SASL message that was just handed over to test the client's
		// login at the other cluster.
		s.l.countFrameBytes(-len(frame), len(frame))
		s.l.putFrame(frame)
		if err != nil {
			s.badFrame(err)
		}
		return
	}

	if h.kind == reqSASL {
		if err := s.rawHandshake(frame, hdr); err != nil {
			s.l.countFrameBytes(-len(frame), len(frame))
			s.l.putFrame(frame)
			s.rejectRequest(err)
			return
		}
		(&exchange{s: s, hdr: hdr, frame: frame}).Forward()
		return
	}

	x := &exchange{s: s, hdr: hdr, frame: frame}
	if h.kind == reqLocal && saslserver.IsSASL(h.key) {
		x.localResponse = saslserver.IllegalStateResponse(h.key, h.version).AppendTo(nil)
	} else if h.kind == reqLocal {
		x.localResponse = protocol.UnsupportedApiVersionsBody()
	}
	if h.key == protocol.KeyProduce {
		if err := s.guardBuffered(x); err != nil {
			x.end()
			s.badFrame(err)
			return
		}
		x.readHeaders()
		x.refuseStalled()
	}
	if h.key == protocol.KeyDeleteRecords {
		s.touchDeleteRecords(x)
	}
	x.guarded = guard.NeedsCheck(h.key, h.version, frame, len(frame))
	s.readUsage(x, h)
	s.translateMember(x)
	x.reportTxnEnd()

	// txnRecorder is set if zero_loss.transactions requires the request to be stored on the other cluster.
	x.txnRecorder = s.txnRecorder(h.key)
	if x.localResponse == nil && !x.guarded {
		// The proxy doesn't respond to this request itself, and need not check it for forbidden changes. So the request can go to the
		// broker at once, unless it has to be translated, for example for a mirrored topic.
		x.skipHandler = !h.forHandler || !s.needsHandler(x)
	}
	if x.skipHandler && x.txnRecorder == nil {
		x.Forward()
		return
	}
	s.waiting = x
}

// needsHandler reports whether the request handler must see a buffered request, given the request's content. The caller has checked that
// the handler intercepts the request's API.
func (s *session) needsHandler(x *exchange) bool {
	peek, ok := s.route.handler.(framePeeker)
	return !ok || peek.NeedsHandler(x.hdr, x.frame)
}
