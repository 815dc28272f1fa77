package proxy

import (
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/held"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/guard"
)

// wantedByGate reports whether a request must be buffered, because the hold of an answer depends on it, or because it may have to
// be refused.
func (s *session) wantedByGate(key int16) bool {
	if key == protocol.KeyProduce {
		// While the copy of a partition stands still, writes to it are refused, so that their retries don't pile up in the log.
		return s.route.gate != nil && s.route.gate.Stalled()
	}
	if key == protocol.KeyEndTxn {
		// The transaction may have a batch whose response was held for too long, and the gate must hear of its end (Z16).
		return s.gated(protocol.KeyProduce) && !s.route.gate.Overdue().Empty()
	}
	return held.Reads(key) && s.gated(key)
}

// request returns what the hold of the exchange's answer depends on.
func (x *exchange) request(since int64) held.Request {
	q := held.Request{Since: since, Withheld: x.withheld}
	switch key := x.hdr.Key; {
	case x.s.route == nil || x.s.route.gate == nil:
	case key == protocol.KeyProduce:
		p, _ := x.produceHead() // the guard has read the request
		q.Timeout = p.timeout
		q.Headers = x.headers
	case x.s.wantedByGate(key):
		q.Read(key, x.hdr.Version, x.frame[x.hdr.HeaderLen:])
	}
	return q
}

// OnWithheld implements [virtual.Withholder]. Behind another session, that one has the gate.
func (x *exchange) OnWithheld(f func(held.Withheld)) bool {
	x.withheld = f
	return x.s.route.gate != nil
}

// beginHeaders has the batch headers of a Produce collected, and reports whether a gate needs them.
func (s *session) beginHeaders(version int16, skip int) bool {
	if !s.gated(protocol.KeyProduce) {
		return false
	}
	if s.req.headers == nil {
		s.req.headers = &guard.Headers{}
	}
	s.req.headers.Begin(version, skip)
	return true
}

// followProduce sees each piece of a Produce that streams. It returns false if it has closed the session.
func (s *session) followProduce(b []byte) bool {
	if h := s.req.headers; h != nil {
		h.Feed(b)
		if s.req.left == 0 {
			if found := h.End(); len(found) > 0 && s.fifo.len() > 0 {
				s.fifo.newest().request.Headers = found
			}
		}
	}
	return s.watchStreamed(b)
}

// readHeaders takes those of a whole Produce, before any handler changes them.
func (x *exchange) readHeaders() {
	if x.s.beginHeaders(x.hdr.Version, minRequest) {
		x.s.req.headers.Feed(x.frame)
		x.headers = x.s.req.headers.End()
	}
}

// watchEnding lets the gate hear of the end of a transaction that may have an overdue batch.
func (x *exchange) watchEnding() {
	if x.hdr.Key == protocol.KeyEndTxn && x.s.wantedByGate(x.hdr.Key) {
		x.amend = x.amend.Then(held.Ending(x.s.route.gate, x.hdr.Version, x.frame[x.hdr.HeaderLen:]))
	}
}

// refuseStalled takes the records of partitions that stand still out of a Produce, before any handler sees it.
func (x *exchange) refuseStalled() {
	if !x.s.wantedByGate(protocol.KeyProduce) {
		return
	}
	if body, answer := held.Refuse(x.s.route.gate, x.hdr.Version, x.frame[x.hdr.HeaderLen:]); body != nil {
		x.replace(body)
		x.amend = answer.Then(x.amend)
	}
}

const (
	// acks0Period is how often a session tells its gate of a topic that it writes with acks=0, and acks0Topics of how many.
	acks0Period = 10 * time.Second
	acks0Topics = 1024
)

// acks0 has the topics of which a session has told in this period.
type acks0 struct {
	period time.Time
	told   map[string]bool
}

// hearsAcks0 returns what the guard tells of the topics of a Produce without an answer, or nil if nobody asks.
func (s *session) hearsAcks0() func(byID bool, topic []byte) {
	if !s.gated(protocol.KeyProduce) || s.visitor == nil {
		return nil
	}
	return s.sawAcks0
}

func (s *session) sawAcks0(byID bool, topic []byte) {
	a := &s.visit.acks0
	if a.told == nil || s.active.Sub(a.period) >= acks0Period {
		a.period = s.active
		a.told = map[string]bool{}
	}
	if a.told[string(topic)] || len(a.told) >= acks0Topics {
		return
	}
	a.told[string(topic)] = true
	n := zeroloss.Need{Key: partkey.Of(string(topic), 0)}
	if byID {
		n = zeroloss.Need{ID: [16]byte(topic)}
	}
	s.route.gate.SawAcks0(s.visitor.ID+" at "+s.visitor.Host, &n)
}
