package proxy

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/eventloop"
	"github.com/lockstep-kafka/lockstep/proxy/internal/virtual"
)

// responseParser is the state of parsing the byte stream from one broker into responses. It remembers how much of the current response has
// arrived, and whether that response streams to the client or is buffered.
type responseParser struct {
	head  [tailHead]byte // collects the size, the correlation id and the count of header tags, if they arrive in pieces
	headN int
	left  int // the bytes of a streaming response that are still to come
	tail  *protocol.TailRewriter
	frame []byte // the response being buffered, without its size field
	size  int    // the full size of the response being buffered; 0 if there is none
	stash []byte // the bytes that were read while a response waits for memory
}

// midFrame reports whether any part of a response has been read, and its end has not been handled yet.
func (r *responseParser) midFrame() bool {
	return r.headN > 0 || r.left > 0 || r.size > 0 || len(r.stash) > 0
}

func (r *responseParser) release(l *loop) {
	l.countFrameBytes(-len(r.frame), r.size)
	l.AddBuffered(-len(r.stash))
	l.putFrame(r.frame)
	*r = responseParser{}
}

const (
	// usualHead is the number of leading bytes that are parsed of most responses: the size and the correlation id.
	usualHead = 8
	// tailHead is the number of leading bytes that are parsed of a response whose end is rewritten (respTail): the size, the correlation id
	// and the count of header tags.
	tailHead = 9
)

func returnsRecords(key int16) bool { return key == protocol.KeyFetch || key == protocol.KeyShareFetch }

// responseKind returns how the proxy treats the response to a forwarded request.
func (p *Proxy) responseKind(key, version int16) respKind {
	switch key {
	case protocol.KeyFetch, protocol.KeyShareFetch:
		if _, ok := protocol.NewTailRewriter(key, version, 0, nil); ok {
			return respTail
		}
	case protocol.KeyApiVersions, protocol.KeyMetadata, protocol.KeyFindCoordinator, protocol.KeyDescribeCluster,
		protocol.KeyDescribeTopicPartitions, protocol.KeyShareAcknowledge, protocol.KeyDescribeProducers:
		return respRewrite
	case protocol.KeySaslHandshake:
		if version == 0 { // bare tokens follow, unless the broker refuses the handshake
			return respRewrite
		}
	case protocol.KeyProduce:
		if version >= 10 { // the response may have brokers' addresses and leader epochs
			return respRewrite
		}
	}
	return respStream
}

// consumeResponses processes all of the broker's bytes in b. Consecutive responses that stream go to the client in one write.
func (s *session) consumeResponses(b []byte) {
	r := &s.resp
	i, run := 0, 0 // b[run:i] is to be passed on
	for i < len(b) && !s.closed {
		switch {
		case r.tail != nil:
			// The bytes continue a response that is relayed as it arrives. Only the broker addresses at its end are rewritten.
			n := min(r.left, len(b)-i)
			pass, tail, err := r.tail.Feed(b[i : i+n])
			if err != nil {
				s.deliver(b[run : i+pass])
				s.close(ReasonProtocolError, fmt.Errorf("answer to key %d can't be read: %w", s.inflight.head().key, err))
				return
			}
			r.left -= n
			if pass < n || tail != nil {
				s.deliver(b[run : i+pass])
				s.deliver(tail)
				run = i + n
			}
			i += n
			if r.left == 0 {
				r.tail = nil
				s.inflight.pop()
			}
			continue
		case r.left > 0:
			// The bytes continue a response that streams unchanged. A front reads the throttle time at the end of a Produce response.
			n, t := min(r.left, len(b)-i), &s.frontState.throttle
			produce := s.front != nil && s.inflight.head().key == protocol.KeyProduce && s.inflight.head().kind == respStream
			i += n
			if produce {
				t.keepTail(b[i-n : i])
			}
			r.left -= n
			if r.left == 0 {
				a := s.inflight.pop()
				if produce {
					s.onProduceResponse(a.version, t.tail[:])
				}
			}
			continue
		case r.size > 0:
			// The bytes continue a response that is being buffered.
			n := min(r.size-len(r.frame), len(b)-i)
			r.frame = s.l.appendFrame(r.frame, b[i:i+n], r.size)
			i += n
			run = i
			s.completeIfBuffered()
			continue
		}

		// A frame begins here. After GSSAPI's last token, some brokers send an empty frame that belongs to no request.
		if s.emptyToken {
			n := copy(r.head[r.headN:protocol.FrameSizeLen], b[i:])
			if r.headN == 0 {
				s.deliver(b[run:i])
			}
			r.headN += n
			i += n
			run = i
			if r.headN < protocol.FrameSizeLen {
				continue
			}
			s.emptyToken = false
			if binary.BigEndian.Uint32(r.head[:]) == 0 {
				s.deliver(r.head[:protocol.FrameSizeLen])
				r.headN = 0
			}
			continue // if the size is not 0, the bytes are the start of a response
		}

		if s.inflight.len() == 0 {
			s.deliver(b[run:i])
			s.close(ReasonProtocolError, fmt.Errorf("the broker sent %d bytes that answer no request", len(b)-i))
			return
		}
		a := s.inflight.head()
		forwardedFetch := returnsRecords(a.key) && a.kind != respOwn // respOwn marks a request that the proxy has made itself
		if forwardedFetch && r.headN < tailHead && a.topicsVersion != s.route.topicsVersion() {
			// A topic may have become mirrored while the Fetch waited at the broker. The response would then have the broker's own offsets
			// for that topic, but the client must see the source's (M3). No byte has gone to the client yet. So the response is buffered,
			// and is refused if it contains a mirrored topic.
			a.kind = respRewrite
		}
		if r.headN == 0 && a.kind != respOwn && s.withholdsRecords(a.key) {
			// The client gets an empty Fetch response instead of the broker's. During a switch, further records could take the consumer
			// beyond the end of the copy on the other cluster (W31).
			s.withholdRecords(a)
		}
		wouldStream := a.kind <= respTail
		if wouldStream && r.headN < usualHead && s.mayHold(a.key) {
			// With zero_loss, the response is buffered. Otherwise it could acknowledge or show records that the other cluster doesn't have
			// yet.
			a.kind = respRewrite
		}

		need := usualHead
		switch a.kind {
		case respTail:
			// A response whose end is rewritten always has a flexible header. The count of header tags is read too, because tags would
			// shift the start of the body.
			need = tailHead
		case respToken:
			need = protocol.FrameSizeLen
		}
		head := b[i:]
		if r.headN > 0 || len(head) < need {
			// The head is split over several reads, and is collected in r.head.
			if r.headN == 0 {
				s.deliver(b[run:i])
			}
			n := copy(r.head[r.headN:need], head)
			r.headN += n
			i += n
			run = i
			if r.headN < need {
				continue
			}
			head = r.head[:need]
		}

		size := int32(binary.BigEndian.Uint32(head))
		if err := checkResponse(a, size, head); err != nil {
			s.deliver(b[run:i])
			s.close(ReasonProtocolError, err)
			return
		}

		kind := a.kind
		if kind == respTail && head[usualHead] != 0 {
			kind = respRewrite // The header has tags, which no broker sends yet, so the response is buffered instead.
		}
		if (kind <= respTail || kind == respToken) && s.sampleStreamed(a, int(size), head) {
			// The proxy must read this response whole, to learn which APIs and rights the client relies on.
			kind = respRewrite
		}
		// Three kinds of response are relayed without buffering: an unchanged response, a response that only gets new broker addresses at
		// its end, and a bare SASL token.
		streams := kind == respStream || kind == respTail || kind == respToken
		if !streams && int(size) > s.p.limits().MaxFrameBytes {
			// The limit bounds the proxy's memory, so it applies only to a response that must be buffered whole.
			s.deliver(b[run:i])
			s.close(ReasonFrameTooLarge,
				fmt.Errorf("answer to key %d has %d bytes, limit %d (limits.max_frame_bytes)", a.key, size, s.p.limits().MaxFrameBytes))
			return
		}

		switch kind {
		case respStream, respTail, respToken:
			if kind == respToken {
				s.onBrokerToken(int(size))
			}
			r.left = protocol.FrameSizeLen + int(size)
			if r.headN > 0 {
				s.deliver(r.head[:need])
				r.left -= need
				r.headN = 0
			} else if kind == respTail {
				i += need // the head passes unchanged
				r.left -= need
			}
			if kind == respTail {
				if r.left == 0 {
					s.close(ReasonProtocolError, fmt.Errorf("empty answer to key %d", a.key))
					return
				}
				r.tail, _ = protocol.NewTailRewriter(a.key, a.version, r.left, s.listener.advertise)
			} else if r.left == 0 { // the head was the whole response
				s.inflight.pop()
			}
		default:
			if !s.reserveFrame(&s.respMemory, int(size), s.unstash) {
				s.deliver(b[run:i])
				s.stashResponses(b[i:])
				return
			}
			r.size = int(size)
			r.frame = s.l.getFrame(r.size) // a broker's size is trusted, so the buffer never has to grow
			if r.headN > 0 {
				r.frame = s.l.appendFrame(r.frame, r.head[protocol.FrameSizeLen:need], r.size)
				r.headN = 0
			} else {
				s.deliver(b[run:i])
				i += protocol.FrameSizeLen
			}
			run = i
			s.completeIfBuffered() // the head may have been the whole response
		}
	}
	s.deliver(b[run:i])
}

// directMin and directMax limit the reads that go straight from the socket into a response's buffer. Such reads are used while at least
// directMin bytes of the response have yet to arrive. One read takes at most directMax bytes, so that the loop's other connections get
// their turn.
const (
	directMin = 16 << 10
	directMax = 1 << 20
)

// Target returns the unfilled part of the response that is being buffered, so that the event loop can read straight into it. If Target
// returns nil, the loop reads into its own buffer as usual.
func (s *session) Target(c eventloop.Conn) []byte {
	r := &s.resp
	switch {
	case c != s.upstream || s.closed:
		return nil
	case r.size-len(r.frame) < directMin:
		// No response is being buffered, or too few of its bytes are missing to be worth a direct read.
		return nil
	case cap(r.frame) < r.size:
		// The buffer has no room for the rest.
		return nil
	case s.respMemory.request != nil || len(r.stash) > 0:
		// A response waits for memory, and stash has the bytes that were read meanwhile. A direct read would overtake them.
		return nil
	}
	return r.frame[len(r.frame):min(r.size, len(r.frame)+directMax)]
}

func (s *session) Filled(_ eventloop.Conn, n int) {
	s.enter()
	defer s.leave()
	s.lastActive = time.Now()
	s.reportProgress()
	r := &s.resp
	s.l.countFrameBytes(n, r.size)
	r.frame = r.frame[:len(r.frame)+n]
	s.completeIfBuffered()
	s.updateReading()
}

// completeIfBuffered calls responseComplete if the whole response has been buffered.
func (s *session) completeIfBuffered() {
	r := &s.resp
	if len(r.frame) == r.size {
		frame := r.frame
		r.frame = nil
		r.size = 0
		s.responseComplete(s.inflight.pop(), frame)
	}
}

// stashResponses keeps the broker's bytes while a response waits for memory.
func (s *session) stashResponses(b []byte) {
	s.resp.stash = append(s.resp.stash, b...)
	s.l.AddBuffered(len(b))
}

func (s *session) unstash() {
	b := s.resp.stash
	s.resp.stash = nil
	s.consumeResponses(b)
	s.l.AddBuffered(-len(b))
	if s.brokerEOF && s.respMemory.request == nil {
		s.close(ReasonBrokerEOF, s.brokerErr)
	}
}

// deliver writes b to the client, or queues b behind the responses that are held for zero loss.
func (s *session) deliver(b []byte) {
	switch {
	case len(b) == 0 || s.closed:
	case len(s.held.list) > 0:
		s.queueBehind(b)
	default:
		s.client.Write(s.skipFirstByte(b))
	}
}

// checkResponse verifies that a response has a valid size, and belongs to a, the oldest open request.
func checkResponse(a *inflightRequest, size int32, head []byte) error {
	least := int32(4)
	if a.kind == respTail {
		least = 5
	}
	if a.kind == respToken && size >= 0 && size <= math.MaxInt32-protocol.FrameSizeLen {
		return nil
	}
	if size < least || size > math.MaxInt32-protocol.FrameSizeLen {
		return fmt.Errorf("answer to key %d with a size of %d", a.key, size)
	}
	if corr := int32(binary.BigEndian.Uint32(head[4:])); corr != a.corr {
		return fmt.Errorf("answer with correlation id %d, next is %d (key %d)", corr, a.corr, a.key)
	}
	return nil
}

// responseComplete handles a buffered response once all of it has arrived.
func (s *session) responseComplete(a inflightRequest, frame []byte) {
	s.sampleResponse(&a, frame)
	_, n, err := protocol.ParseResponseHeader(a.key, a.version, frame)
	if a.key == protocol.KeyProduce && err == nil {
		s.onProduceResponse(a.version, frame[n:])
	}
	if a.kind == respOwn {
		a.x.onResponse(a, frame, n, err)
		return
	}
	defer func() {
		s.l.countFrameBytes(-len(frame), len(frame))
		s.l.putFrame(frame)
	}()

	if a.kind == respProbe {
		// The client has not sent this request. The proxy sent it to learn that the broker has handled all earlier requests (W7).
		return
	}
	body := frame[min(n, len(frame)):]
	if a.kind == respLogin && err == nil {
		s.onLoginResponse(body)
		return
	}

	if err == nil {
		body, err = s.rewrite(a.key, a.version, body)
	}
	if err == nil && a.edit != nil {
		body, err = a.edit(body)
	}
	if errors.Is(err, virtual.ErrBecameMirrorTopic) {
		// The response has the broker's own offsets for a topic that has just become mirrored, so the client must repeat the request (M3).
		s.close(ReasonViewStale, err)
		return
	}
	if err != nil {
		s.close(ReasonProtocolError, fmt.Errorf("answer to key %d version %d can't be rewritten: %w", a.key, a.version, err))
		return
	}

	s.iov[0] = append(protocol.AppendFrameSize(s.small[:0], n+len(body)), frame[:n]...)
	s.iov[1] = body
	head := requestHead{key: a.key, version: a.version, corr: a.corr}
	s.sampleReply(head, body)
	s.respond(head, a.request, s.iov[:2])
	clear(s.iov[:])
}

// rewrite changes the response to a forwarded request into what the client may see.
func (s *session) rewrite(key, version int16, body []byte) ([]byte, error) {
	if key == protocol.KeyApiVersions {
		return s.rewriteApiVersions(version, body)
	}
	if key == protocol.KeySaslHandshake && version == 0 {
		return body, s.onHandshakeResponse(body)
	}
	body, err := protocol.RewriteAddresses(key, version, body, s.listener.advertise)
	if err != nil {
		return nil, err
	}
	s.route.topology.ownTopics.LearnFrom(key, version, body)
	return s.route.handler.RewriteResponse(key, version, body)
}
