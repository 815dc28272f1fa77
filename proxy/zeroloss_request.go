package proxy

import (
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/held"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/guard"
)

// neededByZeroLoss reports whether a request must be buffered for zero loss. That is the case if the hold of the response depends on the
// request's content, or if the request may have to be refused.
func (s *session) neededByZeroLoss(key int16) bool {
	if key == protocol.KeyProduce {
		// While the copy of a partition stands still, writes to it are refused, so that their retries don't pile up in the log.
		return s.route.policy != nil && s.route.policy.Stalled()
	}
	if key == protocol.KeyEndTxn {
		// The front tracks overdue batches, whose responses were held so long that the producer may reuse their sequence numbers (Z16). If
		// there are any, the front must see which transactions end. The broker could mistake the first batch of the next transaction for a
		// duplicate of an overdue batch.
		return s.mayHold(protocol.KeyProduce) && !s.route.policy.Overdue().Empty()
	}
	return held.NeedsRequestBody(key) && s.mayHold(key)
}

// holdRequest extracts the details of the client's request that decide whether and how long the response is held for zero_loss. One example
// is the timeout of a Produce.
func (x *exchange) holdRequest(since int64) held.Request {
	q := held.Request{Since: since, OnWithheld: x.withheld}
	switch key := x.hdr.Key; {
	case x.s.route == nil || x.s.route.policy == nil:
	case key == protocol.KeyProduce:
		p, _ := x.produceHead() // The error is ignored, because guardBuffered has already parsed this Produce.
		q.Timeout = p.timeout
		q.Headers = x.headers
	case x.s.neededByZeroLoss(key):
		q.Read(key, x.hdr.Version, x.frame[x.hdr.HeaderLen:])
	}
	return q
}

// OnWithheld implements [virtual.Withholder]. It returns false if this session holds no responses for zero loss. That is so for a session
// that only relays another session's requests (dialThrough), because the other session holds them.
func (x *exchange) OnWithheld(f func(held.Withheld)) bool {
	x.withheld = f
	return x.s.route.policy != nil
}

// beginHeaders starts to collect the batch headers of a Produce if zero loss needs them, and reports whether it does.
func (s *session) beginHeaders(version int16, skip int) bool {
	if !s.mayHold(protocol.KeyProduce) {
		return false
	}
	if s.req.headers == nil {
		s.req.headers = &guard.HeaderScanner{}
	}
	s.req.headers.Begin(version, skip)
	return true
}

// feedProduce inspects the next bytes of a Produce that is relayed without buffering. It collects the batch headers if zero_loss needs
// them, and lets package guard check for forbidden topics. It returns false if it has closed the session.
func (s *session) feedProduce(b []byte) bool {
	if h := s.req.headers; h != nil {
		h.Feed(b)
		if s.req.left == 0 {
			if found := h.End(); len(found) > 0 && s.inflight.len() > 0 {
				s.inflight.newest().request.Headers = found
			}
		}
	}
	return s.guardStreamed(b)
}

// readHeaders collects the batch headers of a buffered Produce, before any handler changes them.
func (x *exchange) readHeaders() {
	if x.s.beginHeaders(x.hdr.Version, minRequest) {
		x.s.req.headers.Feed(x.frame)
		x.headers = x.s.req.headers.End()
	}
}

// reportTxnEnd makes a successful EndTxn mark its transaction's overdue batches as ended. A batch is overdue if zero_loss has held its
// response so long that the producer may have timed out. The mark is needed because the broker could mistake the first batch of the next
// transaction for a duplicate of such a batch.
func (x *exchange) reportTxnEnd() {
	if x.hdr.Key == protocol.KeyEndTxn && x.s.neededByZeroLoss(x.hdr.Key) {
		x.responseEdit = x.responseEdit.Then(held.ObserveEndTxn(x.s.route.policy, x.hdr.Version, x.frame[x.hdr.HeaderLen:]))
	}
}

// refuseStalled removes records from a Produce if zero_loss protects their partition, and the mirror has stopped making progress on it. The
// responses would only time out, and the producer's retries would pile up in the log. The client gets an error for those partitions.
// refuseStalled runs before any handler sees the request.
func (x *exchange) refuseStalled() {
	if !x.s.neededByZeroLoss(protocol.KeyProduce) {
		return
	}
	if body, edit := held.Refuse(x.s.route.policy, x.hdr.Version, x.frame[x.hdr.HeaderLen:]); body != nil {
		x.replace(body)
		x.responseEdit = edit.Then(x.responseEdit)
	}
}

const (
	// acks0Period is how often a session reports a topic that its client writes with acks=0. acks0Topics is the most topics that a session
	// reports in one period.
	acks0Period = 10 * time.Second
	acks0Topics = 1024
)

// acks0Reports is the set of topics to which one connection has lately written with acks=0. Zero loss can't protect such writes, so the
// front reports them. The set keeps a topic from being reported more than once in a period.
type acks0Reports struct {
	period   time.Time
	reported map[string]bool
}

// acks0Callback returns a function to call for each topic of a Produce with acks=0. The function reports the write, because zero_loss can't
// protect a write that has no response to hold. The result is nil if zero_loss is off for this session, or the client is not identified
// yet.
func (s *session) acks0Callback() func(byID bool, topic []byte) {
	if !s.mayHold(protocol.KeyProduce) || s.countedAs == nil {
		return nil
	}
	return s.reportAcks0
}

func (s *session) reportAcks0(byID bool, topic []byte) {
	a := &s.frontState.acks0
	if a.reported == nil || s.lastActive.Sub(a.period) >= acks0Period {
		a.period = s.lastActive
		a.reported = map[string]bool{}
	}
	if a.reported[string(topic)] || len(a.reported) >= acks0Topics {
		return
	}
	a.reported[string(topic)] = true
	n := zeroloss.Need{Key: partkey.Of(string(topic), 0)}
	if byID {
		n = zeroloss.Need{ID: [16]byte(topic)}
	}
	s.route.policy.SawAcks0(s.countedAs.ID+" at "+s.countedAs.Host, &n)
}
