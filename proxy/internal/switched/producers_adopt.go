package switched

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/producers"
	"github.com/lockstep-kafka/lockstep/internal/producers/txnnote"
	"github.com/lockstep-kafka/lockstep/protocol"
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

// startedHere reports whether a producer has got its identity from this cluster's coordinator. The proxy may have shown the producer
// an alias of its id, which Real undoes.
//
// An equal identity proves nothing by itself, because both clusters count ids from 0. Another instance may just have adopted the
// producer, and got that very identity for it. The proxy must lower an adopted producer's sequence numbers, so that they begin at 0.
// If it passed them on unchanged, the broker would take a later batch for a duplicate.
func startedHere(client txnnote.Identity, now *producers.Holder) bool {
	return txnnote.Of(now) == client.Real() && !takenByLockstep(now)
}

// arrival serves a request of a producer that has come from the other cluster and has no identity (producer id and epoch) here yet.
// Lockstep adopts the producer: it takes the transactional id with an InitProducerId, and stores both identities in the ledger.
type arrival struct {
	*Carried
	x virtual.Exchange
	q *request
	p txnnote.Passage

	stranger bool // nothing is known of it, and it may as well have started here
	behind   bool // see behindItsCoordinator
	resumed  bool // see resume
	timeout  int32
	history  producers.History // see recall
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
	a.timeout = signed(timeoutOf(a.p))
	c.authorise(a.x, a.q, a.look)
}

// timeoutOf returns the transaction timeout of the producer that has come.
func timeoutOf(p txnnote.Passage) int32 {
	return cmp.Or(producers.Handover{Here: p.Here, There: p.There}.TimeoutMillis(), unknownTimeoutMillis)
}

// off runs f on another goroutine, and its result on the event loop.
func (a *arrival) off(f func(context.Context) (then func())) {
	a.here.of.Go(func(ctx context.Context) { a.x.(virtual.Poster).Post(f(ctx)) })
}

// look asks the coordinator whether somebody has taken the id since the switch.
func (a *arrival) look() {
	id := a.q.TransactionalID
	_, _, describes := a.x.UpstreamVersion(kmsg.DescribeTransactions.Int16())
	a.off(func(ctx context.Context) func() {
		all, err := a.here.of.describe(ctx, id)
		now := all[id]
		// The coordinator's entry stays hidden if Lockstep may not describe the id, or if the brokers lack DescribeTransactions. Asking
		// again would then only stall the producer.
		hidden := errors.Is(err, kerr.TransactionalIDAuthorizationFailed) || (err != nil && !describes)
		if a.stay.HeldBefore(now) {
			a.p.Here = now
		}
		taken := producers.Handover{Here: a.p.Here}.Taken(now)
		history, recalled := a.recall()
		return func() {
			a.history = history
			switch {
			case err != nil && !hidden, !recalled && !taken:
				a.x.After(arrivalPoll, a.look)
			case a.adopted():
			case a.stranger && hidden:
				// The switch has not noted this producer, and the coordinator won't tell about it. It may have started here, so its
				// request passes with its identity unchanged.
				a.pass()
			case a.stranger && taken && startedHere(*a.p.Client, now):
				// The switch has not noted this producer, and this cluster's coordinator has given it its identity since. It has not
				// moved at all, and needs no adoption.
				a.pass()
			case history.Fenced, a.stranger && !taken && a.p.Superseded(*a.p.Client):
				a.q.answer(a.x, kerr.InvalidProducerEpoch.Code)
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

// recall says what the mirror has seen of the producer on the lost cluster. Both clusters count ids from 0, so that says nothing
// about an identity that this one may have given.
func (a *arrival) recall() (_ producers.History, ok bool) {
	there := a.p.Client.Real()
	switch {
	case !a.stay.Blind || a.Recall == nil, a.stranger && a.p.Here != nil && a.p.Here.ProducerID == there.ID:
		return producers.History{}, true
	case !a.stranger:
		there = txnnote.Of(a.p.There)
	}
	return a.Recall(producers.Txn{TransactionalID: a.q.TransactionalID, ProducerID: there.ID, Epoch: there.Epoch, OwnEpoch: a.q.OwnEpoch})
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
	if a.unused(now) {
		after = after.Add(storeWait)
	}
	var poll func()
	poll = func() {
		_, storing := a.storing.Load(a.q.TransactionalID)
		if current, read := a.book.View.SyncedSince(after); read && !storing {
			a.settle(current, now)
		} else if !a.adopted() {
			a.x.After(arrivalPoll, poll)
		}
	}
	poll()
}

// settle ends that wait. If current has no adoption, none is on its way.
func (a *arrival) settle(current ledger.SyncedView, now *producers.Holder) {
	switch found, err := a.book.In(current).Adoption(a.stay, a.q.TransactionalID); {
	case found != nil || err != nil:
		a.serve(a.x, a.q)
	case a.abandoned(now):
		a.adopt(now)
	case takenByLockstep(now): // a successor would have asked for its own timeout
		a.resume(now)
	case a.stranger:
		a.pass()
	default:
		a.q.answer(a.x, kerr.InvalidProducerEpoch.Code)
	}
}

// unused reports whether no transaction has begun under the id on this cluster since the switch. now is the coordinator's present entry
// for the id, and a.p.Here is its entry from before the switch, or nil.
func (a *arrival) unused(now *producers.Holder) bool {
	if now.StartMillis <= 0 {
		// No transaction has begun since the id's last InitProducerId.
		return true
	}
	// The newest transaction is still the one that the coordinator had before the switch.
	return a.p.Here != nil && now.StartMillis == a.p.Here.StartMillis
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
		case errors.Is(err, kerr.InvalidProducerIDMapping) && expected.ID == math.MaxInt64: // not from Apache Kafka
			a.init(txnnote.Identity{ID: -1, Epoch: -1}, done, refused)
		case errors.Is(err, kerr.InvalidTransactionTimeout) && a.timeout > 1000:
			a.timeout = signed(a.timeout / 4 * 3)
			a.init(expected, done, refused)
		case errors.Is(err, kerr.InvalidProducerEpoch), errors.Is(err, kerr.ProducerFenced), // the next look tells who was quicker
			errors.Is(err, kerr.ConcurrentTransactions), kerr.IsRetriable(err):
			a.x.After(arrivalPoll, a.again(done, refused))
		default:
			a.x.Log().Warn("a transactional producer must abort once, because its id could not be taken over for it",
				"transactional_id", a.q.TransactionalID, "err", err)
			refused()
		}
	}
	virtual.SendRequest(a.x, req, func(r *kmsg.InitProducerIDResponse) {
		key := a.x.Header().Key
		switch err := kerr.ErrorForCode(r.ErrorCode); {
		case err == nil:
			a.off(func(ctx context.Context) func() {
				a.store(ctx, r)
				return done
			})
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
			now := all[id]
			return func() {
				switch {
				case err != nil:
					a.x.After(arrivalPoll, a.again(done, refused))
				case a.mayBeAdopted(id):
					done()
				case a.takenBySuccessor(now):
					// Taking the id back would fence the newer producer in favour of the one that it has replaced.
					refused()
				default:
					a.take(now, done, refused)
				}
			}
		})
	}
}

// takenBySuccessor reports whether another producer has taken the id here since the switch, so that it must not be taken back.
func (a *arrival) takenBySuccessor(now *producers.Holder) bool {
	taken := producers.Handover{Here: a.p.Here}.Taken(now)
	switch {
	case !taken:
		return false
	case a.abandoned(now):
		// Lockstep itself has taken the id, and no producer has used it since. An instance may have died in mid-adoption (W23).
		return false
	case a.resumed && takenByLockstep(now):
		// Lockstep has taken the id for this very producer, and the ledger has lost that adoption (W33).
		return false
	}
	return true
}

// store outlasts the request, because without the note the producer would count as fenced.
func (a *arrival) store(ctx context.Context, r *kmsg.InitProducerIDResponse) {
	id := a.q.TransactionalID
	a.storing.Store(id, true)
	defer a.storing.Delete(id)
	note := txnnote.Adoption{Client: *a.p.Client, Broker: txnnote.Identity{ID: r.ProducerID, Epoch: r.ProducerEpoch}, Aborted: a.p.Broken}
	if a.resumed { // the sequences of its earlier epoch must not count
		a.persist(ctx, id, func() error { return a.book.Forget(ctx, a.stay, []string{id}) })
	}
	if a.persist(ctx, id, func() error { return a.book.PutAdoption(ctx, a.stay, id, note) }) {
		if a.Adopted != nil {
			a.Adopted(txnnote.Taking{ID: id, TimeoutMillis: a.timeout, Adoption: &note})
		}
		a.here.of.Log.Info("a transactional producer goes on here",
			"transactional_id", id, "producer_id", r.ProducerID, "epoch", r.ProducerEpoch)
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
