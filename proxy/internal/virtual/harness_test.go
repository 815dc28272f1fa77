package virtual

import (
	"errors"
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/topics/trimnote"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/proxytest"
)

// bench is a handlers value with its simulated surroundings.
type bench struct {
	*proxytest.Destination
	t   testing.TB
	h   *Handlers
	now time.Time
	st  *ConnState
	// onWait runs whenever virtual time passes.
	onWait     func()
	onReply    func()        // runs whenever a response is given
	roundTrip  time.Duration // passes before each response of the broker
	maxFetch   int16
	front      string
	ledgerErr  error // of each write to the ledger
	mostBodies int   // responses that one exchange held at once, at most
}

func newBench(t testing.TB) *bench { return newBenchOn(t, t) }

func newBenchOn(t testing.TB, on require.TestingT) *bench {
	return benchOver(t, proxytest.NewDestination(on))
}

func chainBench(t *testing.T) (*bench, *proxytest.History) {
	d, h := proxytest.Mirroring(t)
	return benchOver(t, d), h
}

func stoppedBench(t *testing.T) (*bench, *proxytest.History) {
	d, h := proxytest.Stopped(t)
	return benchOver(t, d), h
}

func benchOver(t testing.TB, d *proxytest.Destination) *bench {
	b := &bench{Destination: d, t: t, st: &ConnState{}, now: time.Unix(1_700_000_000, 0), maxFetch: 18}
	b.View.ReadAt = b.now
	b.h = New(Options{View: b.View, Logger: slog.New(slog.DiscardHandler), PutTrim: func(k partkey.Key, t trimnote.Trim, done func(error)) {
		if b.ledgerErr == nil {
			b.View.Notes = append(b.View.Notes, trimnote.Subject.New(ledger.PartitionKey(k.Topic, k.Partition), t))
		}
		done(b.ledgerErr)
	}})
	b.h.now = func() time.Time { return b.now }
	return b
}

// outcome of an exchange.
type result struct {
	body      []byte
	forwarded bool
	nothing   bool
	closed    Fault
	err       error
	took      time.Duration
}

// fakeExchange is an exchange on a loop that the test turns.
type fakeExchange struct {
	b     *bench
	hdr   protocol.RequestHeader
	frame []byte
	queue []func()
	posts chan func()
	timer []fakeTimer
	done  *result

	bodies map[*byte]bool // responses not given back yet
	ends   []func()
}

type fakeTimer struct {
	at time.Time
	f  func()
}

func (x *fakeExchange) Header() protocol.RequestHeader { return x.hdr }
func (x *fakeExchange) Frame() []byte                  { return x.frame }
func (x *fakeExchange) State() *ConnState              { return x.b.st }
func (x *fakeExchange) BrokerID() int32                { return 1 }
func (x *fakeExchange) Front() string                  { return x.b.front }
func (x *fakeExchange) Log() *slog.Logger              { return slog.New(slog.DiscardHandler) }
func (x *fakeExchange) Post(f func())                  { x.posts <- f }

func (x *fakeExchange) UpstreamVersion(key int16) (lo, hi int16, ok bool) {
	if key == protocol.KeyFetch {
		return 4, x.b.maxFetch, true
	}
	return 1, 8, true
}

func (x *fakeExchange) Send(req kmsg.Request, cb func([]byte, error)) {
	x.SendFrame(req.Key(), req.GetVersion(), [][]byte{req.AppendTo(nil)}, cb)
}

func (x *fakeExchange) SendFrame(key, version int16, bufs [][]byte, cb func([]byte, error)) {
	if x.done != nil {
		return
	}
	req := kmsg.RequestForKey(key)
	req.SetVersion(version)
	var body []byte
	for _, b := range bufs {
		body = append(body, b...)
	}
	require.NoError(x.b.t, req.ReadFrom(body))
	x.queue = append(x.queue, func() {
		if x.b.roundTrip > 0 {
			x.b.pass(x.b.roundTrip)
		}
		if f, ok := req.(*kmsg.FetchRequest); ok && f.MaxWaitMillis > 0 && !x.b.ready(f) {
			x.b.pass(time.Duration(f.MaxWaitMillis) * time.Millisecond)
		}
		body := x.b.Broker.Respond(req).AppendTo(nil)
		if x.bodies == nil {
			x.bodies = map[*byte]bool{}
		}
		x.bodies[&body[0]] = true
		x.b.mostBodies = max(x.b.mostBodies, len(x.bodies))
		cb(body, nil)
	})
}

// Release poisons what is given back.
func (x *fakeExchange) Release(body []byte) {
	if len(body) == 0 || !x.bodies[&body[0]] {
		return
	}
	delete(x.bodies, &body[0])
	for i := range body {
		body[i] = 0xEE
	}
}

// ready says whether a broker would respond to a Fetch at once.
func (b *bench) ready(q *kmsg.FetchRequest) bool {
	asked := b.Broker.Requests
	defer func(f func()) { b.Broker.Requests, b.Broker.OnFetch = asked, f }(b.Broker.OnFetch)
	b.Broker.OnFetch = nil
	for _, t := range b.Broker.Fetch(q).(*kmsg.FetchResponse).Topics {
		for _, p := range t.Partitions {
			if p.ErrorCode != 0 || len(p.RecordBatches) > 0 || p.PreferredReadReplica >= 0 {
				return true
			}
		}
	}
	return false
}

func (b *bench) pass(d time.Duration) {
	b.now = b.now.Add(d)
	if b.View.IsFresh {
		b.View.ReadAt = b.now
	}
	if b.onWait != nil {
		b.onWait()
	}
}

func (x *fakeExchange) end(r result) {
	if x.done == nil {
		x.done = &r
		for _, f := range x.ends {
			f()
		}
	}
}

func (x *fakeExchange) OnEnd(f func()) { x.ends = append(x.ends, f) }

func (x *fakeExchange) Reply(bufs [][]byte) {
	if x.b.onReply != nil {
		x.b.onReply()
	}
	var body []byte
	for _, b := range bufs {
		body = append(body, b...)
	}
	x.end(result{body: body})
}
func (x *fakeExchange) ReplyNothing()            { x.end(result{nothing: true}) }
func (x *fakeExchange) Forward()                 { x.end(result{forwarded: true}) }
func (x *fakeExchange) Close(r Fault, err error) { x.end(result{closed: r, err: err}) }

func (x *fakeExchange) After(d time.Duration, cb func()) func() {
	x.timer = append(x.timer, fakeTimer{x.b.now.Add(d), cb})
	return func() {}
}

var errStuck = errors.New("nothing left to do, and no answer")

// run gives a request to the handlers and turns the loop until there is a response.
func (b *bench) run(req kmsg.Request) result {
	began := b.now
	x := b.begin(req)
	for turns := 0; x.done == nil; turns++ {
		require.Less(b.t, turns, 100_000, "no end")
		b.turn(x)
	}
	x.done.took = b.now.Sub(began)
	return *x.done
}

// begin gives a request to the handlers.
func (b *bench) begin(req kmsg.Request) *fakeExchange {
	hdr := protocol.RequestHeader{Key: req.Key(), Version: req.GetVersion(), ClientID: []byte("test")}
	frame := protocol.AppendRequestHeader(nil, hdr.Key, hdr.Version, 7, hdr.ClientID)
	hdr.HeaderLen = len(frame)
	x := &fakeExchange{b: b, hdr: hdr, frame: req.AppendTo(frame), posts: make(chan func(), 64)}
	b.h.Handle(x)
	return x
}

// turn does the next thing that an exchange waits for.
func (b *bench) turn(x *fakeExchange) {
	if len(x.queue) > 0 {
		f := x.queue[0]
		x.queue = x.queue[1:]
		f()
		return
	}
	b.h.Wait()
	select {
	case f := <-x.posts:
		f()
		return
	default:
	}
	if len(x.timer) == 0 {
		require.NoError(b.t, errStuck)
	}
	first := 0
	for i := range x.timer {
		if x.timer[i].at.Before(x.timer[first].at) {
			first = i
		}
	}
	tm := x.timer[first]
	x.timer = append(x.timer[:first], x.timer[first+1:]...)
	b.pass(max(tm.at.Sub(b.now), 0))
	tm.f()
}

// respond runs a request to which the handlers must respond.
func respond[R kmsg.Response](b *bench, req kmsg.Request) R {
	r := b.run(req)
	require.False(b.t, r.forwarded, "forwarded")
	require.NoError(b.t, r.err)
	resp := req.ResponseKind()
	require.NoError(b.t, resp.ReadFrom(r.body))
	return resp.(R)
}
