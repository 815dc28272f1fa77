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

// responseParser holds the position in the broker's stream.
type responseParser struct {
	head  [tailHead]byte // size, correlation id, count of header tags: until enough of it is there
	headN int
	left  int // bytes still to come of an answer that streams
	tail  *protocol.TailRewriter
	frame []byte // the answer being buffered, without its size
	size  int    // how long it will be; 0: none is being buffered
	stash []byte // what was read of an answer that waits for room
}

// midFrame reports whether any part of a response has been read, and its end has not been handled yet.
func (r *responseParser) midFrame() bool {
	return r.headN > 0 || r.left > 0 || r.size > 0 || len(r.stash) > 0
}

func (r *responseParser) release(l *loop) {
	l.holdFrame(-len(r.frame), r.size)
	l.Hold(-len(r.stash))
	l.putFrame(r.frame)
	*r = responseParser{}
}

const (
	// usualHead is the number of leading bytes that are parsed of most responses: the size and the correlation id.
	usualHead = 8
	// tailHead is that number for a respTail response, where the count of header tags follows.
	tailHead = 9
)

func bringsRecords(key int16) bool { return key == protocol.KeyFetch || key == protocol.KeyShareFetch }

// answerKind says how the answer of a request that is passed on is treated.
func (p *Proxy) answerKind(key, version int16) respKind {
	switch key {
	case protocol.KeyFetch, protocol.KeyShareFetch:
		if _, ok := protocol.NewTailRewriter(key, version, 0, nil); ok {
			return respTail
		}
	case protocol.KeyApiVersions, protocol.KeyMetadata, protocol.KeyFindCoordinator, protocol.KeyDescribeCluster,
		protocol.KeyDescribeTopicPartitions, protocol.KeyShareAcknowledge, protocol.KeyDescribeProducers:
		return respRewrite
	case protocol.KeySaslHandshake:
		if version == 0 { // bare tokens follow, unless it is refused
			return respRewrite
		}
	case protocol.KeyProduce:
		if version >= 10 { // node endpoints, leader epochs
			return respRewrite
		}
	}
	return respStream
}

// consumeAnswers takes all of b. Consecutive answers that stream go out in one
// write.
func (s *session) consumeAnswers(b []byte) {
	r := &s.resp
	i, run := 0, 0 // b[run:i] is to be passed on
	for i < len(b) && !s.closed {
		switch {
		case r.tail != nil:
			// The bytes continue a response that streams, but whose broker addresses at the end must be rewritten.
			n := min(r.left, len(b)-i)
			pass, tail, err := r.tail.Feed(b[i : i+n])
			if err != nil {
				s.deliver(b[run : i+pass])
				s.close(ReasonProtocolError, fmt.Errorf("answer to key %d can't be read: %w", s.fifo.head().key, err))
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
				s.fifo.pop()
			}
			continue
		case r.left > 0:
			// The bytes continue a response that streams unchanged. A front reads the throttle time at the end of a Produce's.
			n, t := min(r.left, len(b)-i), &s.visit.throttle
			produce := s.front != nil && s.fifo.head().key == protocol.KeyProduce && s.fifo.head().kind == respStream
			i += n
			if produce {
				t.produceStreams(b[i-n : i])
			}
			r.left -= n
			if r.left == 0 {
				a := s.fifo.pop()
				if produce {
					s.produceAnswered(a.version, t.tail[:])
				}
			}
			continue
		case r.size > 0:
			// The bytes continue a response that is being buffered.
			n := min(r.size-len(r.frame), len(b)-i)
			r.frame = s.l.appendFrame(r.frame, b[i:i+n], r.size)
			i += n
			run = i
			s.bufferedAll()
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
			continue // else it is the start of an answer
		}

		if s.fifo.len() == 0 {
			s.deliver(b[run:i])
			s.close(ReasonProtocolError, fmt.Errorf("the broker sent %d bytes that answer no request", len(b)-i))
			return
		}
		a := s.fifo.head()
		forwardedFetch := bringsRecords(a.key) && a.kind != respAsk // respAsk marks a request that the proxy has made itself
		if forwardedFetch && r.headN < tailHead && a.topics != s.route.topicsVersion() {
			// The set of mirror topics has changed while the Fetch waited, and its response has not begun to stream. It is buffered, so
			// that the handler can refuse it if it names a mirror topic. The client would otherwise see the broker's own offsets
			// instead of the source's (M3).
			a.kind = respRewrite
		}
		if r.headN == 0 && a.kind != respAsk && s.withholds(a.key) {
			// Behind a fence, these records could take the consumer past what the other cluster has (W31).
			s.withhold(a)
		}
		wouldStream := a.kind <= respTail
		if wouldStream && r.headN < usualHead && s.gated(a.key) {
			// With zero_loss, the response is buffered. Otherwise the client could hear of records that the other cluster lacks.
			a.kind = respRewrite
		}

		need := usualHead
		switch a.kind {
		case respTail: // always flexible: the count of header tags, too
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
		if err := checkAnswer(a, size, head); err != nil {
			s.deliver(b[run:i])
			s.close(ReasonProtocolError, err)
			return
		}

		kind := a.kind
		if kind == respTail && head[usualHead] != 0 {
			kind = respRewrite // header tags, which no broker sends yet: take the slow way
		}
		if (kind <= respTail || kind == respToken) && s.hearStreaming(a, int(size), head) {
			// The front samples what its clients need, and must read this response whole for that.
			kind = respRewrite
		}
		// These kinds pass on as their bytes come: unchanged, with new broker addresses at the end, or as a bare SASL token.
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
				s.tokenAnswered(int(size))
			}
			r.left = protocol.FrameSizeLen + int(size)
			if r.headN > 0 {
				s.deliver(r.head[:need])
				r.left -= need
				r.headN = 0
			} else if kind == respTail {
				i += need // passes as it is
				r.left -= need
			}
			if kind == respTail {
				if r.left == 0 {
					s.close(ReasonProtocolError, fmt.Errorf("empty answer to key %d", a.key))
					return
				}
				r.tail, _ = protocol.NewTailRewriter(a.key, a.version, r.left, s.listener.advertise)
			} else if r.left == 0 { // the head was all of it
				s.fifo.pop()
			}
		default:
			if !s.claimFrame(&s.answers, int(size), s.unstash) {
				s.deliver(b[run:i])
				s.stashAnswers(b[i:])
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
			s.bufferedAll() // the head may have been all of it
		}
	}
	s.deliver(b[run:i])
}

// An answer is read directly into its frame while at least directMin bytes are missing. One read takes at most
// directMax, so that the loop's other connections get their turn.
const (
	directMin = 16 << 10
	directMax = 1 << 20
)

// Target returns the unfilled part of the response that is being buffered, so that the event loop can read straight into it. After nil,
// the loop reads into its own buffer as usual.
func (s *session) Target(c eventloop.Conn) []byte {
	r := &s.resp
	switch {
	case c != s.upstream || s.closed:
		return nil
	case r.size-len(r.frame) < directMin:
		// No response is being buffered, or too little of it is missing for a read of its own.
		return nil
	case cap(r.frame) < r.size:
		// The buffer has no room for the rest.
		return nil
	case s.answers.claim != nil || len(r.stash) > 0:
		// A response waits for memory, and stash has the bytes that were read meanwhile. A direct read would overtake them.
		return nil
	}
	return r.frame[len(r.frame):min(r.size, len(r.frame)+directMax)]
}

func (s *session) Filled(_ eventloop.Conn, n int) {
	s.enter()
	defer s.leave()
	s.active = time.Now()
	s.tellProgress()
	r := &s.resp
	s.l.holdFrame(n, r.size)
	r.frame = r.frame[:len(r.frame)+n]
	s.bufferedAll()
	s.updateReading()
}

// bufferedAll hands on the buffered answer if it is complete.
func (s *session) bufferedAll() {
	r := &s.resp
	if len(r.frame) == r.size {
		frame := r.frame
		r.frame = nil
		r.size = 0
		s.answerComplete(s.fifo.pop(), frame)
	}
}

// stashAnswers keeps the broker's bytes while an answer waits for room.
func (s *session) stashAnswers(b []byte) {
	s.resp.stash = append(s.resp.stash, b...)
	s.l.Hold(len(b))
}

func (s *session) unstash() {
	b := s.resp.stash
	s.resp.stash = nil
	s.consumeAnswers(b)
	s.l.Hold(-len(b))
	if s.brokerEOF && s.answers.claim == nil {
		s.close(ReasonBrokerEOF, s.brokerErr)
	}
}

func (s *session) deliver(b []byte) {
	switch {
	case len(b) == 0 || s.closed:
	case len(s.held.list) > 0:
		s.queueBehind(b)
	default:
		s.client.Write(s.unsent(b))
	}
}

// checkAnswer verifies that an answer belongs to the oldest open request.
func checkAnswer(a *awaited, size int32, head []byte) error {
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

// answerComplete gets a whole answer that was buffered.
func (s *session) answerComplete(a awaited, frame []byte) {
	s.hearAnswer(&a, frame)
	_, n, err := protocol.ParseResponseHeader(a.key, a.version, frame)
	if a.key == protocol.KeyProduce && err == nil {
		s.produceAnswered(a.version, frame[n:])
	}
	if a.kind == respAsk {
		a.x.answered(a, frame, n, err)
		return
	}
	defer func() {
		s.l.holdFrame(-len(frame), len(frame))
		s.l.putFrame(frame)
	}()

	if a.kind == respProof {
		// The client has not sent this request. A fence only had to know that the broker has got this far (W7).
		return
	}
	body := frame[min(n, len(frame)):]
	if a.kind == respLogin && err == nil {
		s.loginAnswered(body)
		return
	}

	if err == nil {
		body, err = s.rewrite(a.key, a.version, body)
	}
	if err == nil && a.edit != nil {
		body, err = a.edit(body)
	}
	if errors.Is(err, virtual.ErrTopicsMoved) {
		// The response has physical offsets of a topic that has just become a mirror topic, so the client must ask again (M3).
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
	s.hearReply(head, body)
	s.answer(head, a.request, s.iov[:2])
	clear(s.iov[:])
}

// rewrite changes an answer that is passed on to what the client may see.
func (s *session) rewrite(key, version int16, body []byte) ([]byte, error) {
	if key == protocol.KeyApiVersions {
		return s.rewriteApiVersions(version, body)
	}
	if key == protocol.KeySaslHandshake && version == 0 {
		return body, s.handshakeAnswered(body)
	}
	body, err := protocol.RewriteAddresses(key, version, body, s.listener.advertise)
	if err != nil {
		return nil, err
	}
	s.route.topology.own.LearnFrom(key, version, body)
	return s.route.handler.Response(key, version, body)
}
