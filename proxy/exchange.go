package proxy

import (
	"bytes"
	"log/slog"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/clients/moved"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/held"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/guard"
	"github.com/lockstep-kafka/lockstep/proxy/internal/virtual"
)

// exchange implements virtual.Exchange on a session.
type exchange struct {
	s      *session
	hdr    protocol.RequestHeader
	frame  []byte
	local  []byte // the answer, if no handler and no broker is to see it
	over   bool
	since  int64    // see held.Request
	bodies [][]byte // answers to Ask, given back at the end
	stops  []func() // timers
	ends   []func() // OnEnd

	guarded bool       // the guard sees it first
	amend   moved.Edit // adds the guard's refusals to the answer, or is nil

	decider zeroloss.Decider // nil unless the request must be recorded
	plain   bool             // and no handler wants to see it

	withheld func(held.Withheld) // see OnWithheld
	headers  []held.Header       // see held.Request

	// dropped is set if the exchange ended normally. Answers that still arrive are discarded.
	dropped bool
}

var _ interface {
	virtual.Exchange
	virtual.Poster
	virtual.Addresser
	virtual.Rationer
	virtual.Fronter
	virtual.Withholder
} = (*exchange)(nil)

func (x *exchange) start() {
	x.since = x.s.position()
	if x.local != nil {
		x.Reply([][]byte{x.local})
		return
	}
	if x.guarded {
		guard.Handle(x)
		return
	}
	if x.plain {
		x.Forward()
		return
	}
	x.s.route.handler.Handle(x)
}

func (x *exchange) head() requestHead {
	return requestHead{key: x.hdr.Key, version: x.hdr.Version, corr: x.hdr.CorrelationID}
}

func (x *exchange) Header() protocol.RequestHeader { return x.hdr }
func (x *exchange) Frame() []byte                  { return x.frame }
func (x *exchange) State() *virtual.ConnState      { return &x.s.state }
func (x *exchange) BrokerID() int32                { return x.s.brokerID }
func (x *exchange) Log() *slog.Logger              { return x.s.log }

func (x *exchange) Front() string {
	if f := x.s.front; f != nil {
		return f.mirror
	}
	return x.s.listener.Cutover
}

func (x *exchange) UpstreamVersion(key int16) (minVersion, maxVersion int16, ok bool) {
	return x.s.brokerVersions().get(key)
}

func (x *exchange) Ask(req kmsg.Request, cb func(body []byte, err error)) {
	x.AskFrame(req.Key(), req.GetVersion(), [][]byte{req.AppendTo(nil)}, cb)
}

func (x *exchange) AskFrame(key, version int16, bufs [][]byte, cb func(body []byte, err error)) {
	if x.decider != nil && key == x.hdr.Key {
		x.record(version, bufs, true, cb)
		return
	}
	x.askFrame(key, version, bufs, true, cb)
}

// askFrame takes asked as a requestEditor does.
func (x *exchange) askFrame(key, version int16, bufs [][]byte, asked bool, cb func(body []byte, err error)) {
	if x.over {
		return
	}
	s := x.s
	s.enter()
	defer s.leave()
	if x.dropsStale() {
		return
	}
	// Correlation ids need not be unique: answers are told apart by their order.
	head := protocol.AppendRequestHeader(make([]byte, protocol.FrameSizeLen, 64), key, version, x.hdr.CorrelationID, x.hdr.ClientID)
	edit := x.outgoing(protocol.RequestHeader{Key: key, Version: version, ClientID: x.hdr.ClientID}, asked, bufs)
	s.fifo.push(awaited{key: key, version: version, corr: x.hdr.CorrelationID, kind: respAsk, x: x, cb: cb, edit: edit})
	s.watchLink(key)
	s.send(withSize(head, bufs))
}

func (x *exchange) outgoing(hdr protocol.RequestHeader, asked bool, body [][]byte) moved.Edit {
	if e, ok := x.s.route.handler.(requestEditor); ok {
		return e.Outgoing(hdr, asked, body...)
	}
	return nil
}

// answered gets the answer to an Ask; the header takes n bytes of frame.
func (x *exchange) answered(a awaited, frame []byte, n int, err error) {
	if x.dropped {
		x.s.l.holdFrame(-len(frame), len(frame))
		x.s.l.putFrame(frame)
		return
	}
	x.bodies = append(x.bodies, frame)
	body := frame[min(n, len(frame)):]
	if err == nil && a.edit != nil {
		body, err = a.edit(body)
	}
	if err != nil {
		x.s.close(ReasonProtocolError, err)
		a.cb(nil, virtual.ErrExchangeOver)
		return
	}
	a.cb(body, nil)
}

func (x *exchange) Release(body []byte) {
	if cap(body) == 0 {
		return
	}
	for i, frame := range x.bodies {
		// Bodies are the tails of their frames' buffers.
		if cap(frame) < cap(body) || &frame[:cap(frame)][cap(frame)-1] != &body[:cap(body)][cap(body)-1] {
			continue
		}
		last := len(x.bodies) - 1
		x.bodies[i] = x.bodies[last]
		x.bodies[last] = nil
		x.bodies = x.bodies[:last]
		l := x.s.l
		l.holdFrame(-len(frame), len(frame))
		if len(frame) >= freeFrameBytes {
			x.s.dropRoom(frameCost(len(frame)))
		}
		l.Later(func() { l.putFrame(frame) })
		return
	}
}

func (x *exchange) Reply(body [][]byte) {
	if x.over {
		return
	}
	s := x.s
	s.enter()
	defer s.leave()
	if s.withholds(x.hdr.Key) { // after a way back, the source has mirror topics too
		body = [][]byte{s.noRecords(x.hdr.Version)}
	} else if x.amend != nil {
		whole, err := x.amend(bytes.Join(body, nil))
		if err != nil {
			s.close(ReasonProtocolError, err)
			return
		}
		body = [][]byte{whole}
	}
	s.hearReply(x.head(), body...)
	head := protocol.AppendResponseHeader(s.small[:protocol.FrameSizeLen], x.hdr.Key, x.hdr.Version, x.hdr.CorrelationID)
	s.answer(x.head(), x.request(x.since), withSize(head, body))
	if !x.over {
		x.end()
	}
}

func (x *exchange) ReplyNothing() {
	if x.over {
		return
	}
	x.s.enter()
	defer x.s.leave()
	x.end()
}

func (x *exchange) Forward() {
	if x.over {
		return
	}
	if x.decider != nil {
		x.forwardRecorded()
		return
	}
	s := x.s
	s.enter()
	defer s.leave()
	if x.dropsStale() {
		return
	}
	h := x.head()
	if h.key == protocol.KeyProduce {
		p, err := x.produceHead()
		if err != nil {
			s.badFrame(err)
			return
		}
		h.noAnswer = p.acks == 0
	}
	s.iov[0] = x.frame[x.hdr.HeaderLen:]
	s.awaitAnswer(h, x.request(s.position()), x.outgoing(x.hdr, false, s.iov[:1]).Then(x.amend))
	size := protocol.AppendFrameSize(s.small[:0], len(x.frame))
	s.iov = [3][]byte{size, x.frame, nil}
	s.send(s.iov[:2])
	clear(s.iov[:])
	x.end()
}

func (x *exchange) produceHead() (produceHead, error) {
	api, _ := protocol.LookupAPI(x.hdr.Key)
	p, need, err := readProduceHead(x.frame, len(x.frame), api.Flexible(x.hdr.Version), x.hdr.Version)
	if err == nil && need > 0 {
		err = errBadProduce
	}
	return p, err
}

func (x *exchange) Close(fault virtual.Fault, err error) {
	if x.over {
		return
	}
	x.s.enter()
	defer x.s.leave()
	x.s.close(reasonOf(fault), err)
}

func (x *exchange) After(d time.Duration, cb func()) (cancel func()) {
	if x.over {
		return func() {}
	}
	stop := x.s.l.AfterFunc(d, func() {
		if x.over {
			return
		}
		x.s.enter()
		defer x.s.leave()
		cb()
	})
	x.stops = append(x.stops, stop)
	return stop
}

func (x *exchange) OnEnd(f func()) {
	if x.over {
		f()
		return
	}
	x.ends = append(x.ends, f)
}

// Post runs f on the loop, unless the exchange has ended by then. It is the only method that other goroutines may call.
func (x *exchange) Post(f func()) {
	x.s.l.Post(func() {
		if x.over {
			return
		}
		x.s.enter()
		defer x.s.leave()
		f()
	})
}

// end ends the exchange. The session continues at its outermost leave.
func (x *exchange) end() {
	x.over = true
	x.dropped = true
	if x.s.x == x {
		x.s.x = nil
	}
	x.release(true)
}

// release frees the buffers after the current event, because the caller may still hold slices of them. reuse is false
// if the connection closed during the exchange. A worker may then still read them, so the garbage collector gets them.
func (x *exchange) release(reuse bool) {
	for _, stop := range x.stops {
		stop()
	}
	for _, f := range x.ends {
		f()
	}
	x.stops = nil
	x.ends = nil
	l := x.s.l
	l.Later(func() {
		for _, b := range append(x.bodies, x.frame) {
			l.holdFrame(-len(b), len(b))
			if reuse {
				l.putFrame(b)
			}
		}
		x.bodies = nil
		x.frame = nil
	})
}

// Ration returns how many bytes to ask the broker for. Limits.FetchUpstreamMax, if set, replaces most as the upper
// bound.
func (x *exchange) Ration(most int32) int32 {
	if n := x.s.p.limits().FetchUpstreamMax; n > 0 {
		most = n
	}
	if x.s.first() {
		return most
	}
	return x.s.p.budget.ration(most)
}

// Advertise returns the address at which this client reaches a broker.
func (x *exchange) Advertise(nodeID int32, host string, port int32) (newHost string, newPort int32, ok bool) {
	return x.s.listener.advertise(nodeID, host, port)
}

// withSize puts the size into a frame's head, which begins with room for it, and returns the whole frame.
func withSize(head []byte, body [][]byte) [][]byte {
	size := len(head) - protocol.FrameSizeLen
	for _, b := range body {
		size += len(b)
	}
	protocol.AppendFrameSize(head[:0], size)
	return append([][]byte{head}, body...)
}
