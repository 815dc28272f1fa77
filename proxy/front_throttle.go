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

// A broker that enforces a quota responds at once, names a time, and reads nothing from the connection for that long (KIP-219). A write
// that lies in its socket meanwhile can't be taken back. The fence of a switch, which holds new requests back until the brokers have
// handled all writes, would have to wait for it (W7). A front therefore keeps a throttled client's requests itself, and passes each on only
// when the broker will read it.

const (
	// throttleMemory is how long requests go one by one after a throttle. A client that stays at its quota is throttled
	// again within that time, and any other soon gets its pipelining back.
	throttleMemory = 2 * time.Second
	// longestThrottle tells a throttle time from the end of a garbled answer.
	longestThrottle = 24 * time.Hour
	// holdupAfter is the wait for a throttled client's writes from which a switch should not begin.
	holdupAfter = time.Second
)

// throttle is what a session knows of its broker's quota.
type throttle struct {
	last  time.Duration // the newest throttle time
	until time.Time     // when it ends; zero if there was none lately
	tail  [5]byte       // the last bytes of a Produce's answer that streams
}

// produceStreams takes the next bytes of a Produce's answer that is not buffered.
func (t *throttle) produceStreams(b []byte) {
	b = b[max(len(b)-len(t.tail), 0):]
	copy(t.tail[copy(t.tail[:], t.tail[len(b):]):], b)
}

// throttleOf returns the throttle time in a Produce's answer. Up to version 9, its last five bytes are enough.
func throttleOf(version int16, body []byte) time.Duration {
	const flexible, tagged = 9, 10
	end := len(body)
	if version >= flexible {
		end-- // the count of tagged fields
	}
	if version < 1 || end < 4 {
		return 0
	}
	millis := int32(binary.BigEndian.Uint32(body[end-4:]))
	if millis != 0 && version >= tagged { // these bytes may belong to the brokers' addresses
		answer := kmsg.NewPtrProduceResponse()
		if protocol.DecodeBody(version, body, answer) != nil {
			return 0
		}
		millis = answer.ThrottleMillis
	}
	if d := time.Duration(millis) * time.Millisecond; d > 0 && d <= longestThrottle {
		return d
	}
	return 0
}

// produceAnswered takes the answer to a Produce that has left the fifo.
func (s *session) produceAnswered(version int16, body []byte) {
	if s.front == nil {
		return
	}
	if w := &s.visit.watch; (w.missed || w.asked != nil) && !s.writing() {
		// The broker has handled all writes, so a switch no longer has to wait for those whose topics were unknown or unconfirmed.
		w.missed = false
		w.asked = nil
	}

	d := throttleOf(version, body)
	if d == 0 {
		return
	}
	t := &s.visit.throttle
	t.until = time.Now().Add(d)
	t.last = d
	// When the throttle is over, s.leave passes on the request that has waited.
	s.l.AfterFunc(d, func() {
		if !s.closed {
			s.enter()
			defer s.leave()
		}
	})

	until := t.until.Add(throttleMemory).UnixNano()
	newest := &s.front.root().throttled
	for was := newest.Load(); was < until && !newest.CompareAndSwap(was, until); was = newest.Load() {
	}
}

// throttled reports whether the broker throttles the session, or has lately done so.
func (s *session) throttled() bool {
	t := &s.visit.throttle
	if !t.until.IsZero() && time.Since(t.until) > throttleMemory {
		t.until = time.Time{}
	}
	return !t.until.IsZero()
}

// paced reports whether the client's next request must wait until the broker will read it.
func (s *session) paced() bool {
	switch {
	case !s.throttled():
		return false
	case s.req.midFrame():
		// The broker has a part of this request already, so keeping the rest back would only make a fence wait longer.
		return false
	case s.fifo.len() > 0:
		// The broker still owes a response, which may begin another throttle. So requests go one by one.
		return true
	}
	// The broker reads nothing until the throttle time is over.
	return time.Now().Before(s.visit.throttle.until)
}

// Holdup names a client whose writes a fence would have to wait for, or is waiting for. It is empty if there is none. The
// text stays the same while its cause lasts.
func (f *Front) Holdup() string {
	g := f.routing.Load()
	if g.route == nil {
		// The front has never been open, so it has passed no write on.
		return ""
	}
	if g.level == levelOpen && time.Now().UnixNano() > f.root().throttled.Load() {
		// The front is open, so no fence is waiting. Only a throttle could foretell slow writes, and no client has been throttled lately.
		return ""
	}

	found := make(chan string, len(f.p.engine.loops))
	n, _ := f.p.onLoops(func(l *loop) int { // a proxy that has ended has no clients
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

// holdup is a session's part of [Front.Holdup]. Only a throttle tells beforehand that writes will take long. A producer
// with acks=0 hears of none, so it is found only behind the fence.
func (s *session) holdup(g *routing) string {
	switch {
	case s.route != g.route || s.upstream == nil:
		// The session has no connection to a broker of the cluster that the front shows now.
		return ""
	case s.visit.client == nil:
		// The client has sent no request yet.
		return ""
	case !s.writing():
		// The broker has handled all its writes.
		return ""
	}

	format := "a broker throttles client %s at %s, which is over its quota (producer_byte_rate or request_percentage), " +
		"and has yet to read its writes"
	t, writes := &s.visit.throttle, 0
	for a := range s.fifo.all {
		if switched.KindOf(a.key).Changes() {
			writes++
		}
	}
	switch {
	case s.throttled() && writes > 0 && time.Until(t.until)+time.Duration(writes-1)*t.last >= holdupAfter:
		// The throttle that is running, and one more for each further write, would hold a fence up for too long.
	case g.level == levelOpen || time.Since(s.active) < fenceStall:
		// No fence is waiting, or the connection has lately made progress.
		return ""
	case !s.throttled():
		format = "a broker has not answered the writes of client %s at %s: it is slow, or throttles that client"
	}
	return fmt.Sprintf(format, problem.Name(s.visit.client.ID, 100), s.visit.client.Host)
}
