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

// exchange is the state of one buffered client request, from its arrival until the proxy has responded to it or forwarded it. The code that
// handles the request uses the exchange to send further requests to the broker, and to reply to the client. It implements virtual.Exchange.
type exchange struct {
	s             *session
	hdr           protocol.RequestHeader
	frame         []byte
	localResponse []byte // a response that the proxy has prepared itself; if set, neither a handler nor the broker gets the request
	ended         bool
	// since is how far the front had read the zero-loss journal when the exchange started. The journal is a topic on the other cluster, and
	// this position is used to decide when a held response may be released.
	since        int64
	bodies       [][]byte // the brokers' responses to the handler's requests; their buffers are freed at the end
	cancelTimers []func()
	onEnd        []func() // the functions that were passed to OnEnd

	guarded      bool       // package guard must first check whether the request is allowed
	responseEdit moved.Edit // edits the response, for example to add the guard's refusals; may be nil

	txnRecorder zeroloss.TxnRecorder // nil unless the request must be written to the zero-loss journal
	skipHandler bool                 // no handler needs to see the request

	withheld func(held.Withheld) // the function that was passed to OnWithheld
	// headers has the batch headers of a Produce. With zero_loss, they are needed while the response is held.
	headers []held.BatchHeader

	// endedNormally is set if the exchange ended without a close of the connection. Responses that arrive afterwards are discarded.
	endedNormally bool
}

var _ interface {
	virtual.Exchange
	virtual.Poster
	virtual.Addresser
	virtual.MemoryLimiter
	virtual.FrontNamer
	virtual.Withholder
} = (*exchange)(nil)

func (x *exchange) start() {
	x.since = x.s.journalPosition()
	if x.localResponse != nil {
		x.Reply([][]byte{x.localResponse})
		return
	}
	if x.guarded {
		guard.Handle(x)
		return
	}
	if x.skipHandler {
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

func (x *exchange) Send(req kmsg.Request, cb func(body []byte, err error)) {
	x.SendFrame(req.Key(), req.GetVersion(), [][]byte{req.AppendTo(nil)}, cb)
}

func (x *exchange) SendFrame(key, version int16, bufs [][]byte, cb func(body []byte, err error)) {
	if x.txnRecorder != nil && key == x.hdr.Key {
		x.sendJournalled(version, bufs, true, cb)
		return
	}
	x.sendToBroker(key, version, bufs, true, cb)
}

// sendToBroker sends a request to the broker, and calls cb with the response. fromHandler is false for the client's own request. It is true
// for a request that the proxy's translating code (a requestHandler) has created.
func (x *exchange) sendToBroker(key, version int16, bufs [][]byte, fromHandler bool, cb func(body []byte, err error)) {
	if x.ended {
		return
	}
	s := x.s
	s.enter()
	defer s.leave()
	if x.closeIfStale() {
		return
	}
	// Correlation ids need not be unique, because responses are matched to requests by their order.
	head := protocol.AppendRequestHeader(make([]byte, protocol.FrameSizeLen, 64), key, version, x.hdr.CorrelationID, x.hdr.ClientID)
	edit := x.editRequest(protocol.RequestHeader{Key: key, Version: version, ClientID: x.hdr.ClientID}, fromHandler, bufs)
	s.inflight.push(inflightRequest{key: key, version: version, corr: x.hdr.CorrelationID, kind: respOwn, x: x, cb: cb, edit: edit})
	s.watchLink(key)
	s.send(withSize(head, bufs))
}

func (x *exchange) editRequest(hdr protocol.RequestHeader, fromHandler bool, body [][]byte) moved.Edit {
	if e, ok := x.s.route.handler.(requestEditor); ok {
		return e.EditRequest(hdr, fromHandler, body...)
	}
	return nil
}

// onResponse receives the broker's response to a request that the exchange has sent. The first n bytes of frame are the header.
func (x *exchange) onResponse(a inflightRequest, frame []byte, n int, err error) {
	if x.endedNormally {
		x.s.l.countFrameBytes(-len(frame), len(frame))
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
		// A body is the tail of its frame's buffer, so both end at the same address.
		if cap(frame) < cap(body) || &frame[:cap(frame)][cap(frame)-1] != &body[:cap(body)][cap(body)-1] {
			continue
		}
		last := len(x.bodies) - 1
		x.bodies[i] = x.bodies[last]
		x.bodies[last] = nil
		x.bodies = x.bodies[:last]
		l := x.s.l
		l.countFrameBytes(-len(frame), len(frame))
		if len(frame) >= largeFrameBytes {
			x.s.releaseRoom(frameCost(len(frame)))
		}
		l.Later(func() { l.putFrame(frame) })
		return
	}
}

func (x *exchange) Reply(body [][]byte) {
	if x.ended {
		return
	}
	s := x.s
	s.enter()
	defer s.leave()
	if s.withholdsRecords(x.hdr.Key) {
		// A switch is under way, and these records could take the consumer beyond the offsets that the switch copies (W31). So the client
		// gets no records. The proxy builds Fetch responses itself even on the source, because a failback leaves copies of topics there.
		body = [][]byte{s.noRecordsBody(x.hdr.Version)}
	} else if x.responseEdit != nil {
		whole, err := x.responseEdit(bytes.Join(body, nil))
		if err != nil {
			s.close(ReasonProtocolError, err)
			return
		}
		body = [][]byte{whole}
	}
	s.sampleReply(x.head(), body...)
	head := protocol.AppendResponseHeader(s.small[:protocol.FrameSizeLen], x.hdr.Key, x.hdr.Version, x.hdr.CorrelationID)
	s.respond(x.head(), x.holdRequest(x.since), withSize(head, body))
	if !x.ended {
		x.end()
	}
}

func (x *exchange) ReplyNothing() {
	if x.ended {
		return
	}
	x.s.enter()
	defer x.s.leave()
	x.end()
}

func (x *exchange) Forward() {
	if x.ended {
		return
	}
	if x.txnRecorder != nil {
		x.forwardJournalled()
		return
	}
	s := x.s
	s.enter()
	defer s.leave()
	if x.closeIfStale() {
		return
	}
	h := x.head()
	if h.key == protocol.KeyProduce {
		p, err := x.produceHead()
		if err != nil {
			s.badFrame(err)
			return
		}
		h.noResponse = p.acks == 0
	}
	s.iov[0] = x.frame[x.hdr.HeaderLen:]
	s.awaitResponse(h, x.holdRequest(s.journalPosition()), x.editRequest(x.hdr, false, s.iov[:1]).Then(x.responseEdit))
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
	if x.ended {
		return
	}
	x.s.enter()
	defer x.s.leave()
	x.s.close(reasonOf(fault), err)
}

func (x *exchange) After(d time.Duration, cb func()) (cancel func()) {
	if x.ended {
		return func() {}
	}
	stop := x.s.l.AfterFunc(d, func() {
		if x.ended {
			return
		}
		x.s.enter()
		defer x.s.leave()
		cb()
	})
	x.cancelTimers = append(x.cancelTimers, stop)
	return stop
}

func (x *exchange) OnEnd(f func()) {
	if x.ended {
		f()
		return
	}
	x.onEnd = append(x.onEnd, f)
}

// Post runs f on the session's event loop, unless the exchange has ended by then. It is the only method that other goroutines may call.
func (x *exchange) Post(f func()) {
	x.s.l.Post(func() {
		if x.ended {
			return
		}
		x.s.enter()
		defer x.s.leave()
		f()
	})
}

// end marks the client's request as finished. The session takes its next request only when it has finished handling the current event (see
// session.leave).
func (x *exchange) end() {
	x.ended = true
	x.endedNormally = true
	if x.s.x == x {
		x.s.x = nil
	}
	x.release(true)
}

// release frees the buffers of the client's request and of the broker's responses. The buffers are freed only after the event loop's
// current callback has returned, because the caller may still use slices of them. reuse is false if the connection closed while the request
// was being handled. Another goroutine may then still read the buffers, so they are left to the garbage collector.
func (x *exchange) release(reuse bool) {
	for _, stop := range x.cancelTimers {
		stop()
	}
	for _, f := range x.onEnd {
		f()
	}
	x.cancelTimers = nil
	x.onEnd = nil
	l := x.s.l
	l.Later(func() {
		for _, b := range append(x.bodies, x.frame) {
			l.countFrameBytes(-len(b), len(b))
			if reuse {
				l.putFrame(b)
			}
		}
		x.bodies = nil
		x.frame = nil
	})
}

// LimitBytes returns how many bytes to fetch from the broker, given the free memory. The upper bound is Limits.FetchUpstreamMax if that is
// set, and otherwise most.
func (x *exchange) LimitBytes(most int32) int32 {
	if n := x.s.p.limits().FetchUpstreamMax; n > 0 {
		most = n
	}
	if x.s.hasMemoryPriority() {
		return most
	}
	return x.s.p.budget.fetchSize(most)
}

// Advertise returns the address at which this client reaches a broker.
func (x *exchange) Advertise(nodeID int32, host string, port int32) (newHost string, newPort int32, ok bool) {
	return x.s.listener.advertise(nodeID, host, port)
}

// withSize writes the frame's size into the first four bytes of head, and returns the whole frame.
func withSize(head []byte, body [][]byte) [][]byte {
	size := len(head) - protocol.FrameSizeLen
	for _, b := range body {
		size += len(b)
	}
	protocol.AppendFrameSize(head[:0], size)
	return append([][]byte{head}, body...)
}
