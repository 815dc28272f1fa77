package switched

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger/txnnote"
	"github.com/lockstep-kafka/lockstep/internal/producers"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/moved"
	"github.com/lockstep-kafka/lockstep/proxy/internal/virtual"
)

const (
	arrivalPoll = 20 * time.Millisecond
	// storeWait is how long another instance gets to store an adoption, before the producer counts as fenced.
	storeWait = 5 * time.Second
	// arrivalLimit bounds a request's wait. Its connection closes then, and the client sends it again.
	arrivalLimit = 10 * time.Second
	// unknownTimeoutMillis is the brokers' default transaction.max.timeout.ms. A short timeout would abort a producer's work.
	unknownTimeoutMillis = 15 * 60 * 1000
	// minSigned is the shortest transaction timeout that can spare a few milliseconds.
	minSigned = 997
)

// signed returns a slightly shorter transaction timeout that no producer asks for. By it, a coordinator's entry shows that
// Lockstep has taken the id, even if the instance died before it could store the adoption (W23).
func signed(millis int32) int32 {
	if millis < minSigned {
		return millis
	}
	return (millis+3)/100*100 - 3
}

func takenByLockstep(h *producers.Holder) bool {
	return h.TimeoutMillis == signed(h.TimeoutMillis) && h.TimeoutMillis >= minSigned
}

// startedHere reports whether a producer has got its identity from this cluster's coordinator. Both clusters count ids from 0, so
// an adoption that this instance has not read yet may have the same one. Its sequences would then be passed on unlowered, and the
// broker would take a later batch for a duplicate.
func startedHere(client txnnote.Identity, now *producers.Holder) bool {
	return txnnote.Of(now) == client.Real() && !takenByLockstep(now)
}

// arrival serves a request of a producer that has come from the other cluster and has no identity here yet.
type arrival struct {
	*Carried
	x virtual.Exchange
	q *request
	p txnnote.Passage

	stranger bool // nothing is known of it, and it may as well have started here
	behind   bool // see behindItsCoordinator
	timeout  int32
}

// arrive lets the requests of one transactional id go on one by one.
func (c *Carried) arrive(a *arrival) {
	id := a.q.TransactionalID
	if _, busy := c.taking.LoadOrStore(id, true); busy {
		a.x.After(arrivalPoll, func() { c.serve(a.x, a.q) })
		return
	}
	a.x.OnEnd(func() { c.taking.Delete(id) })
	a.x.After(arrivalLimit, func() {
		a.x.Close(virtual.FaultViewStale, fmt.Errorf("transactional id %q could not be taken over in time", id))
	})
	a.timeout = unknownTimeoutMillis
	if h := a.p.There; h != nil && h.TimeoutMillis > 0 {
		a.timeout = h.TimeoutMillis
	}
	a.timeout = signed(a.timeout)
	c.authorise(a.x, a.q, a.look)
}

// off runs f on another goroutine, and its result on the event loop.
func (a *arrival) off(f func(context.Context) (then func())) {
	a.here.of.Go(func(ctx context.Context) { a.x.(virtual.Poster).Post(f(ctx)) })
}

// look asks the coordinator whether somebody has taken the id since the switch.
func (a *arrival) look() {
	id := a.q.TransactionalID
	a.off(func(ctx context.Context) func() {
		all, err := a.here.of.describe(ctx, id)
		now, hidden := all[id], errors.Is(err, kerr.TransactionalIDAuthorizationFailed)
		taken := producers.Handover{Here: a.p.Here}.Taken(now)
		return func() {
			switch {
			case err != nil && !hidden:
				a.x.After(arrivalPoll, a.look)
			case a.adopted():
			case a.stranger && (hidden || taken && startedHere(*a.p.Client, now)):
				a.pass()
			case taken:
				a.awaitAdoption(now)
			case a.p.Broken:
				a.abort(!hidden)
			default:
				a.adopt(now)
			}
		}
	})
}

// adopt takes the id from its present holder, and serves the request.
func (a *arrival) adopt(now *producers.Holder) {
	switch {
	case a.p.Broken:
		a.abort(true)
	case a.repeatsItsEnd():
		a.q.answer(a.x, 0)
	default:
		a.take(now, func() { a.serve(a.x, a.q) }, func() { a.abort(false) })
	}
}

// adopted serves the request if the id's adoption has been stored meanwhile.
func (a *arrival) adopted() bool {
	found := a.mayBeAdopted(a.q.TransactionalID)
	if found {
		a.serve(a.x, a.q)
	}
	return found
}

func (a *arrival) pass() {
	a.taken.Store(a.q.TransactionalID, true)
	a.serve(a.x, a.q)
}

// awaitAdoption finds out whether the id was taken for this producer or by a successor. An adoption is stored before the
// first transaction begins.
func (a *arrival) awaitAdoption(now *producers.Holder) {
	after := time.Now()
	if now == nil || a.unused(now) {
		after = after.Add(storeWait)
	}
	var poll func()
	poll = func() {
		_, storing := a.storing.Load(a.q.TransactionalID)
		read := a.book.View.FreshAt().After(after)
		switch {
		case a.adopted():
		case storing || !read:
			a.x.After(arrivalPoll, poll)
		case a.stranger:
			a.pass()
		case now != nil && a.abandoned(now):
			a.adopt(now)
		default:
			a.q.answer(a.x, kerr.InvalidProducerEpoch.Code)
		}
	}
	poll()
}

// unused reports whether no transaction has begun here since the switch.
func (a *arrival) unused(now *producers.Holder) bool {
	return now.StartMillis <= 0 || a.p.Here != nil && now.StartMillis == a.p.Here.StartMillis
}

// abandoned reports whether Lockstep has taken the id, and no producer has used it. No adoption may be on its way.
func (a *arrival) abandoned(now *producers.Holder) bool {
	return a.unused(now) && takenByLockstep(now)
}

// repeatsItsEnd reports whether the request is an EndTxn that the other cluster has carried out.
func (a *arrival) repeatsItsEnd() bool {
	r, ok := a.q.decoded.(*kmsg.EndTxnRequest)
	if !ok || a.q.OwnEpoch {
		return false
	}
	state := a.p.There.State
	if r.Commit {
		return state == "PrepareCommit" || state == "CompleteCommit"
	}
	return state == "PrepareAbort" || state == "CompleteAbort"
}

// abort makes the producer give its transaction up. Without KIP-890, clients differ in the errors after which they ask
// for a new identity, and some never do. So if the front can adopt the producer, it does that when the producer aborts.
func (a *arrival) abort(adopt bool) {
	x, key := a.x, a.x.Header().Key
	adopt = adopt && !moved.IsStreams(x.Header())
	switch end, _ := a.q.decoded.(*kmsg.EndTxnRequest); {
	case !adopt:
	case key == protocol.KeyAddPartitionsToTxn, key == protocol.KeyAddOffsetsToTxn:
		a.q.answer(x, 0) // what follows fails instead, because a client that has added nothing sends no abort
		return
	case key == protocol.KeyProduce && x.Header().Version < addsItsPartitions:
		a.q.answer(x, kerr.TransactionAbortable.Code) // clients that don't know this code abort too
		return
	case end != nil && !end.Commit && !a.q.OwnEpoch:
		x = &aborting{Exchange: x, Poster: x.(virtual.Poster), a: a}
	}
	there := a.p.Client.Real()
	if !a.stranger && !a.behind {
		there = txnnote.Of(a.p.There)
	}
	switch {
	case !a.q.become(x, there, nil):
	case !a.stranger, // it is known, or else:
		a.p.Here != nil && a.p.Here.ProducerID == there.ID,   // the coordinator might take it for its own
		a.p.There != nil && a.p.There.ProducerID == there.ID: // it was adopted there, and has raised its epoch since
		a.move(x, a.q, a.handover(a.q.TransactionalID))
	case key == protocol.KeyProduce:
		a.q.answer(x, kerr.InvalidProducerIDMapping.Code)
	case a.p.Here != nil && (key == protocol.KeyInitProducerID || key == protocol.KeyEndTxn):
		a.Handler.Handle(&succeeding{Exchange: x, Poster: x.(virtual.Poster), a: a})
	default: // the mirror may know more of it
		a.Handler.Handle(x)
	}
}

// succeeding moves a stranger that is fenced although nobody has taken its id since the switch. The coordinator takes the holder of
// an earlier stay for a successor, and the mirror may have seen too little of the stranger to tell better.
type succeeding struct {
	virtual.Exchange
	virtual.Poster
	a *arrival
}

func (s *succeeding) Forward() { forwardAndReply(s) }

func (s *succeeding) Reply(body [][]byte) {
	var code int16
	if r := kmsg.ResponseForKey(s.Header().Key); protocol.DecodeBody(s.Header().Version, body[0], r) == nil {
		switch r := r.(type) {
		case *kmsg.InitProducerIDResponse:
			code = r.ErrorCode
		case *kmsg.EndTxnResponse:
			code = r.ErrorCode
		}
	}
	if code != kerr.ProducerFenced.Code && code != kerr.InvalidProducerEpoch.Code {
		s.Exchange.Reply(body)
		return
	}
	s.a.move(s.Exchange, s.a.q, s.a.handover(s.a.q.TransactionalID))
}

// aborting takes the id before the producer hears that its abort has succeeded.
type aborting struct {
	virtual.Exchange
	virtual.Poster
	a *arrival
}

func (w *aborting) Reply(body [][]byte) {
	r := kmsg.NewPtrEndTxnResponse()
	reply := func() { w.Exchange.Reply(body) }
	if protocol.DecodeBody(w.Header().Version, body[0], r) != nil || r.ErrorCode != 0 {
		reply()
		return
	}
	w.a.again(reply, reply)()
}

// take gets the producer an identity here and stores it. The request names the present holder, or an id that nobody has,
// so the coordinator refuses it if a successor comes first (TransactionCoordinator.prepareInitProducerIdTransit).
func (a *arrival) take(now *producers.Holder, done, refused func()) {
	expected := txnnote.Identity{ID: math.MaxInt64}
	if now != nil {
		expected = txnnote.Of(now)
	}
	a.init(expected, done, refused)
}

// namesItsHolder is the first version of InitProducerId with a producer id (KIP-360).
const namesItsHolder = 3

func (a *arrival) init(expected txnnote.Identity, done, refused func()) {
	req := &kmsg.InitProducerIDRequest{
		Version: namesItsHolder, TransactionalID: &a.q.TransactionalID, TransactionTimeoutMillis: a.timeout,
		ProducerID: expected.ID, ProducerEpoch: expected.Epoch,
	}
	failed := func(err error) {
		switch {
		case errors.Is(err, kerr.InvalidProducerEpoch), errors.Is(err, kerr.ProducerFenced):
			a.awaitAdoption(nil)
		case errors.Is(err, kerr.InvalidProducerIDMapping) && expected.ID == math.MaxInt64: // not from Apache Kafka
			a.init(txnnote.Identity{ID: -1, Epoch: -1}, done, refused)
		case errors.Is(err, kerr.InvalidTransactionTimeout) && a.timeout > 1000:
			a.timeout = signed(a.timeout / 4 * 3)
			a.init(expected, done, refused)
		case errors.Is(err, kerr.ConcurrentTransactions), kerr.IsRetriable(err):
			a.x.After(arrivalPoll, a.again(done, refused))
		default:
			a.x.Log().Warn("a transactional producer must abort once, because its id could not be taken over for it", "transactional_id", a.q.TransactionalID, "err", err)
			refused()
		}
	}
	virtual.Ask(a.x, req, func(r *kmsg.InitProducerIDResponse) {
		key := a.x.Header().Key
		switch err := kerr.ErrorForCode(r.ErrorCode); {
		case err == nil:
			a.off(func(ctx context.Context) func() { a.store(ctx, r); return done })
		case errors.Is(err, kerr.TransactionalIDAuthorizationFailed):
			a.q.answer(a.x, r.ErrorCode)
		case !errors.Is(err, kerr.NotCoordinator):
			failed(err)
		case key != protocol.KeyProduce && key != protocol.KeyTxnOffsetCommit:
			a.q.answer(a.x, r.ErrorCode) // the client looks for its coordinator
		default:
			// With KIP-890 a transaction begins at any broker, and the client's login can't be taken to another one. A broker
			// authorises before it says NOT_COORDINATOR, so the client has the right that Lockstep now uses for it (W14).
			a.off(func(ctx context.Context) func() {
				own := *req
				r, err := own.RequestWith(ctx, a.here.of.Client())
				if err == nil {
					err = kerr.ErrorForCode(r.ErrorCode)
				}
				if err != nil {
					return func() { failed(err) }
				}
				a.store(ctx, r)
				return done
			})
		}
	})
}

// again returns the next try. The coordinator may have raised the epoch to end a transaction that was left behind.
func (a *arrival) again(done, refused func()) func() {
	if !a.p.Broken {
		return a.look
	}
	return func() {
		id := a.q.TransactionalID
		a.off(func(ctx context.Context) func() {
			all, err := a.here.of.describe(ctx, id)
			return func() {
				switch {
				case err != nil:
					a.x.After(arrivalPoll, a.again(done, refused))
				case producers.Handover{Here: a.p.Here}.Taken(all[id]) && !a.abandoned(all[id]):
					refused()
				default:
					a.take(all[id], done, refused)
				}
			}
		})
	}
}

// store outlasts the request, because without the note the producer would count as fenced.
func (a *arrival) store(ctx context.Context, r *kmsg.InitProducerIDResponse) {
	id := a.q.TransactionalID
	a.storing.Store(id, true)
	defer a.storing.Delete(id)
	note := txnnote.Adoption{Client: *a.p.Client, Broker: txnnote.Identity{ID: r.ProducerID, Epoch: r.ProducerEpoch}, Aborted: a.p.Broken}
	if a.persist(ctx, id, func() error { return a.book.PutAdoption(ctx, a.stay, id, note) }) {
		a.here.of.Log.Info("a transactional producer goes on here", "transactional_id", id, "producer_id", r.ProducerID, "epoch", r.ProducerEpoch)
	}
}

// persist tries a write to the ledger until it succeeds, and returns false if ctx ends first.
func (c *Carried) persist(ctx context.Context, id string, write func() error) bool {
	for {
		err := write()
		if err == nil || !backoff.Sleep(ctx, time.Second) {
			return err == nil
		}
		c.here.of.Log.Warn("a transactional producer waits until the ledger can be written", "transactional_id", id, "err", err)
	}
}

// fence answers a producer that has a successor.
func (c *Carried) fence(x virtual.Exchange, q *request) {
	c.authorise(x, q, func() { q.answer(x, kerr.InvalidProducerEpoch.Code) })
}
