package proxy

import (
	"encoding/binary"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/switched"
)

// A broker that enforces a quota responds at once with a throttle time, and reads nothing from the connection for that long (KIP-219). A
// write that lies in the broker's socket meanwhile can't be taken back. A switch waits until the brokers have handled all writes, so it
// would have to wait for this write too (W7). A front therefore keeps a throttled client's requests itself, and passes each on only when
// the broker will read it.

const (
	// throttleMemory is how long after a throttle a client's requests are passed on one by one. A client that stays at its quota is
	// throttled again within that time. Any other client can soon pipeline its requests again.
	throttleMemory = 2 * time.Second
	// longestThrottle is the longest plausible throttle time. A larger value means that the response is garbled, and is ignored.
	longestThrottle = 24 * time.Hour
	// holdupAfter is the threshold at which a throttled client is reported as delaying a switch. A switch should not begin if it would have
	// to wait this long for the client's writes.
	holdupAfter = time.Second
)

// throttleState holds the latest throttle time that a broker has reported on one connection. A front uses it to keep the client's requests
// until the broker will read them.
type throttleState struct {
	last  time.Duration // the newest throttle time
	until time.Time     // when the newest throttle ends; zero if there was none lately
	// tail keeps the last bytes of a Produce response that is relayed without buffering, because they hold the throttle time.
	tail [5]byte
}

// keepTail remembers the last bytes of a Produce response that streams, because they hold the throttle time. b is the next part of the
// response.
func (t *throttleState) keepTail(b []byte) {
	b = b[max(len(b)-len(t.tail), 0):]
	copy(t.tail[copy(t.tail[:], t.tail[len(b):]):], b)
}

// throttleOf returns the throttle time in a Produce response. Up to version 9, body need only hold the response's last five bytes.
func throttleOf(version int16, body []byte) time.Duration {
	const flexible, tagged = 9, 10
	end := len(body)
	if version >= flexible {
		end-- // skips the count of tagged fields
	}
	if version < 1 || end < 4 {
		return 0
	}
	millis := int32(binary.BigEndian.Uint32(body[end-4:]))
	if millis != 0 && version >= tagged {
		// From version 10 on, the response may end with a tagged field (NodeEndpoints), whose bytes would be mistaken for a throttle time.
		resp := kmsg.NewPtrProduceResponse()
		if protocol.DecodeBody(version, body, resp) != nil {
			return 0
		}
		millis = resp.ThrottleMillis
	}
	if d := time.Duration(millis) * time.Millisecond; d > 0 && d <= longestThrottle {
		return d
	}
	return 0
}

// onProduceResponse reads the throttle time from a Produce response. The request has already been removed from s.inflight.
func (s *session) onProduceResponse(version int16, body []byte) {
	if s.front == nil {
		return
	}
	if w := &s.frontState.usage; (w.missed || w.unconfirmed != nil) && !s.hasOpenWrites() {
		// The broker has handled all of this connection's writes. So a switch no longer has to wait for any of them, and the session can
		// forget what it kept about their topics.
		w.missed = false
		w.unconfirmed = nil
	}

	d := throttleOf(version, body)
	if d == 0 {
		return
	}
	t := &s.frontState.throttle
	t.until = time.Now().Add(d)
	t.last = d
	// The client's next request waits while the broker throttles it. This timer wakes the session afterwards, so that the request is passed
	// on.
	s.l.AfterFunc(d, func() {
		if !s.closed {
			s.enter()
			defer s.leave()
		}
	})

	until := t.until.Add(throttleMemory).UnixNano()
	newest := &s.front.root().throttledUntil
	for was := newest.Load(); was < until && !newest.CompareAndSwap(was, until); was = newest.Load() {
	}
}

// throttled reports whether the broker throttles the session, or has lately done so.
func (s *session) throttled() bool {
	t := &s.frontState.throttle
	if !t.until.IsZero() && time.Since(t.until) > throttleMemory {
		t.until = time.Time{}
	}
	return !t.until.IsZero()
}

// waitsForThrottle reports whether the client's next request must wait, because the throttling broker would not read it yet.
func (s *session) waitsForThrottle() bool {
	switch {
	case !s.throttled():
		return false
	case s.req.midFrame():
		// The broker already has a part of this request. A switch waits until the broker has handled the request, so keeping the rest back
		// would only delay the switch.
		return false
	case s.inflight.len() > 0:
		// A request is still open, and its response may begin another throttle. So the next request waits for that response.
		return true
	}
	// The broker reads nothing until the throttle time is over.
	return time.Now().Before(s.frontState.throttle.until)
}

// Holdup describes a client whose slow writes delay a switch, or would delay one. It returns "" if there is no such client. The text stays
// the same while its cause lasts.
func (f *Front) Holdup() string {
	g := f.routing.Load()
	if g.route == nil {
		// The front has never been open, so it has passed no write on.
		return ""
	}
	if g.level == levelOpen && time.Now().UnixNano() > f.root().throttledUntil.Load() {
		// No switch is making requests wait, so none is being delayed. A future switch is expected to be delayed only if a broker's quota
		// throttles a client, and that has not happened lately.
		return ""
	}

	found := make(chan string, len(f.p.pool.loops))
	n, _ := f.p.onLoops(func(l *loop) int { // The error is ignored, because a proxy that has ended has no clients.
		var texts []string
		f.sessionsOn(l, func(s *session) {
			if text := s.holdup(g); text != "" {
				texts = append(texts, text)
			}
		})
		if len(texts) == 0 {
			return 0
		}
		found <- slices.Min(texts)
		return 1
	})
	if n == 0 {
		return ""
	}
	texts := make([]string, n)
	for i := range texts {
		texts[i] = <-found
	}
	return slices.Min(texts)
}

// holdup describes how this session's slow writes delay a switch, or would delay one. It returns "" if they don't. Before a switch, the
// proxy can recognise slow writes only by the throttle time in a Produce response. A producer with acks=0 gets no responses, so its slow
// writes are found only during the switch.
func (s *session) holdup(g *routing) string {
	switch {
	case s.route != g.route || s.upstream == nil:
		// The session has no connection to a broker of the front's current cluster.
		return ""
	case s.frontState.client == nil:
		// The client has sent no request yet.
		return ""
	case !s.hasOpenWrites():
		// The broker has handled all of the client's writes.
		return ""
	}

	format := "a broker throttles client %s at %s, which is over its quota (producer_byte_rate or request_percentage), " +
		"and has yet to read its writes"
	t, writes := &s.frontState.throttle, 0
	for a := range s.inflight.all {
		if switched.KindOf(a.key).IsWrite() {
			writes++
		}
	}
	switch {
	case s.throttled() && writes > 0 && time.Until(t.until)+time.Duration(writes-1)*t.last >= holdupAfter:
		// A switch would have to wait too long: for the rest of the running throttle, and for one more throttle after each further write.
	case g.level == levelOpen || time.Since(s.lastActive) < fenceStall:
		// No switch is waiting, or the connection has lately made progress.
		return ""
	case !s.throttled():
		format = "a broker has not answered the writes of client %s at %s: it is slow, or throttles that client"
	}
	return fmt.Sprintf(format, problem.Name(s.frontState.client.ID, 100), s.frontState.client.Host)
}
