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
	adoptionPoll = 20 * time.Millisecond
	// storeWait is how long this instance waits for another instance to store a moved producer's new producer id in the ledger. After that
	// time, the producer may be treated as fenced.
	storeWait = 5 * time.Second
	// adoptionTimeout bounds how long a moved producer's request waits for Lockstep to take its transactional id over. After that time the
	// connection is closed, and the client sends the request again.
	adoptionTimeout = 10 * time.Second
	// unknownTimeoutMillis is the transaction timeout for a producer whose own timeout is unknown. It is the brokers' default
	// transaction.max.timeout.ms, because a short timeout would abort the producer's transactions.
	unknownTimeoutMillis = 15 * 60 * 1000
	// minTaggedTimeout is the shortest transaction timeout, in milliseconds, that taggedTimeout may shorten.
	minTaggedTimeout = 997
)

// taggedTimeout shortens a transaction timeout slightly, so that its milliseconds end in 97. No producer requests such a timeout. So a
// coordinator's entry with this timeout shows that Lockstep has taken the transactional id over. That works even if the instance died
// before it could store the takeover in the ledger (W23).
func taggedTimeout(millis int32) int32 {
	if millis < minTaggedTimeout {
		return millis
	}
	return (millis+3)/100*100 - 3
}

func takenByLockstep(h *producers.Holder) bool {
	return h.TimeoutMillis == taggedTimeout(h.TimeoutMillis) && h.TimeoutMillis >= minTaggedTimeout
}

// startedOnThisCluster reports whether a producer has got its identity (producer id and epoch) from this cluster's coordinator. The proxy
// may have given the producer an alias of its id, which WithoutAlias undoes.
//
// It is not enough that the coordinator has the same identity, because both clusters count producer ids from 0. Another instance may just
// have taken the transactional id over for a moved producer, and got that very identity. The proxy must lower such a producer's sequence
// numbers, so that they begin at 0. Otherwise the broker would mistake a later batch for a duplicate.
func startedOnThisCluster(client txnnote.Identity, now *producers.Holder) bool {
	return txnnote.IdentityOf(now) == client.WithoutAlias() && !takenByLockstep(now)
}

// adoptionRequest is the state of a waiting request from a transactional producer that has just moved to this cluster. While the request
// waits, Lockstep adopts the producer by sending InitProducerId on its behalf. Lockstep then stores the old and the new producer id and
// epoch in the ledger.
type adoptionRequest struct {
	*ProducerAdopter
	x virtual.Exchange
	q *txnRequest
	p txnnote.IDState

	unknown    bool // the switch has no entry for the producer, which may also have started on this cluster
	missedBump bool // the producer's epoch was raised without its knowledge; see missedEpochBump
	resumed    bool // the ledger has lost the producer id that Lockstep got for this producer earlier; see resume
	timeout    int32
	history    producers.TxnHistory // what the mirror has seen of the producer; see lookUpHistory
}

// beginAdoption starts to serve a request for whose producer Lockstep may have to take the transactional id over. Requests with the same
// transactional id are served one at a time.
func (c *ProducerAdopter) beginAdoption(a *adoptionRequest) {
	id := a.q.TransactionalID
	if _, busy := c.adopting.LoadOrStore(id, true); busy {
		a.x.After(adoptionPoll, func() { c.serve(a.x, a.q) })
		return
	}
	a.x.OnEnd(func() { c.adopting.Delete(id) })
	a.x.After(adoptionTimeout, func() {
		a.x.Close(virtual.FaultViewStale, fmt.Errorf("transactional id %q could not be taken over in time", id))
	})
	a.timeout = taggedTimeout(timeoutOf(a.p))
	c.authorise(a.x, a.q, a.queryCoordinator)
}

// timeoutOf returns the transaction timeout of the moved producer.
func timeoutOf(p txnnote.IDState) int32 {
	return cmp.Or(producers.Handover{Local: p.Local, Remote: p.Newest}.TimeoutMillis(), unknownTimeoutMillis)
}

// runOffLoop runs f on another goroutine. The function that f returns then runs on the event loop.
func (a *adoptionRequest) runOffLoop(f func(context.Context) (then func())) {
	a.thisCluster.coordinators.Go(func(ctx context.Context) { a.x.(virtual.Poster).Post(f(ctx)) })
}

// queryCoordinator checks at the coordinator whether anybody has taken the transactional id over since the switch, and then chooses how to
// serve the request.
func (a *adoptionRequest) queryCoordinator() {
	id := a.q.TransactionalID
	_, _, describes := a.x.UpstreamVersion(kmsg.DescribeTransactions.Int16())
	a.runOffLoop(func(ctx context.Context) func() {
		all, err := a.thisCluster.coordinators.describe(ctx, id)
		now := all[id]
		// The coordinator's entry can't be read if Lockstep may not describe the id, or if the brokers lack DescribeTransactions. Retrying
		// would then only stall the producer.
		hidden := errors.Is(err, kerr.TransactionalIDAuthorizationFailed) || (err != nil && !describes)
		if a.atSwitch.HeldBeforeSwitch(now) {
			a.p.Local = now
		}
		taken := producers.Handover{Local: a.p.Local}.UsedSinceSwitch(now)
		history, recalled := a.lookUpHistory()
		return func() {
			a.history = history
			switch {
			case err != nil && !hidden, !recalled && !taken:
				a.x.After(adoptionPoll, a.queryCoordinator)
			case a.serveIfAdopted():
			case a.unknown && hidden:
				// The switch has no entry for this producer, and the coordinator's entry can't be read. The producer may have started on
				// this cluster, so its request is forwarded unchanged.
				a.skipAdoption()
			case a.unknown && taken && startedOnThisCluster(*a.p.Client, now):
				// The switch has no entry for this producer. Its producer id and epoch were assigned by this cluster's coordinator after
				// the switch. So the producer has not moved, and its request is forwarded unchanged.
				a.skipAdoption()
			case history.Fenced, a.unknown && !taken && a.p.Superseded(*a.p.Client):
				a.q.respond(a.x, kerr.InvalidProducerEpoch.Code)
			case taken:
				a.awaitAdoption(now)
			case a.p.MustAbort:
				a.abort(!hidden)
			default:
				a.adopt(now)
			}
		}
	})
}

// lookUpHistory returns what the mirror has seen of the producer on the lost cluster. The history is empty if this cluster may have
// assigned the producer id. Both clusters count producer ids from 0, so the history could then describe a different producer.
func (a *adoptionRequest) lookUpHistory() (_ producers.TxnHistory, ok bool) {
	old := a.p.Client.WithoutAlias()
	switch {
	case !a.atSwitch.RemoteUnknown || a.TxnHistory == nil, a.unknown && a.p.Local != nil && a.p.Local.ProducerID == old.ID:
		return producers.TxnHistory{}, true
	case !a.unknown:
		old = txnnote.IdentityOf(a.p.Newest)
	}
	return a.TxnHistory(producers.Txn{TransactionalID: a.q.TransactionalID, ProducerID: old.ID, Epoch: old.Epoch, OwnEpoch: a.q.OwnEpoch})
}

// adopt takes the transactional id over for the moved producer, and then serves the request. The parameter now is the coordinator's present
// entry for the id.
func (a *adoptionRequest) adopt(now *producers.Holder) {
	switch {
	case a.p.MustAbort:
		a.abort(true)
	case a.isRepeatedEndTxn():
		a.q.respond(a.x, 0)
	default:
		a.takeOverID(now, func() { a.serve(a.x, a.q) }, func() { a.abort(false) })
	}
}

// serveIfAdopted serves the request if the ledger meanwhile shows that Lockstep has taken the transactional id over. It reports whether it
// has served the request.
func (a *adoptionRequest) serveIfAdopted() bool {
	found := a.mayBeAdopted(a.q.TransactionalID)
	if found {
		a.serve(a.x, a.q)
	}
	return found
}

func (a *adoptionRequest) skipAdoption() {
	a.taken.Store(a.q.TransactionalID, true)
	a.serve(a.x, a.q)
}

// awaitAdoption is called when somebody has taken the transactional id over: either Lockstep for this producer, or a successor. If Lockstep
// has, the ledger gets an entry about it, called the adoption, and awaitAdoption waits for that entry. The entry is stored before the first
// transaction begins. So if a transaction has begun, awaitAdoption only reads the ledger to its end.
func (a *adoptionRequest) awaitAdoption(now *producers.Holder) {
	after := time.Now()
	if a.unused(now) {
		after = after.Add(storeWait)
	}
	var poll func()
	poll = func() {
		_, storing := a.storing.Load(a.q.TransactionalID)
		if current, read := a.notes.View.SyncedSince(after); read && !storing {
			a.decideAfterWait(current, now)
		} else if !a.serveIfAdopted() {
			a.x.After(adoptionPoll, poll)
		}
	}
	poll()
}

// decideAfterWait serves the request once awaitAdoption has finished waiting. current is the ledger, read to its end. If current doesn't
// show that Lockstep has taken the transactional id over, no instance is about to store such an entry.
func (a *adoptionRequest) decideAfterWait(current ledger.SyncedView, now *producers.Holder) {
	switch found, err := a.notes.In(current).Adoption(a.atSwitch, a.q.TransactionalID); {
	case found != nil || err != nil:
		a.serve(a.x, a.q)
	case a.abandoned(now):
		a.adopt(now)
	case takenByLockstep(now): // The transaction timeout is Lockstep's. A successor would have set its own.
		a.resume(now)
	case a.unknown:
		a.skipAdoption()
	default:
		a.q.respond(a.x, kerr.InvalidProducerEpoch.Code)
	}
}

// unused reports whether no transaction has begun with the transactional id on this cluster since the switch. now is the coordinator's
// present entry for the id.
func (a *adoptionRequest) unused(now *producers.Holder) bool {
	if now.StartMillis <= 0 {
		// No transaction has begun since the id's last InitProducerId.
		return true
	}
	// The id is unused if its newest transaction is still the one that the coordinator had before the switch.
	return a.p.Local != nil && now.StartMillis == a.p.Local.StartMillis
}

// abandoned reports whether Lockstep has taken the transactional id over, and no producer has used the id since. The caller must know that
// no instance is about to store that takeover in the ledger.
func (a *adoptionRequest) abandoned(now *producers.Holder) bool {
	return a.unused(now) && takenByLockstep(now)
}

// isRepeatedEndTxn reports whether the request is an EndTxn that the other cluster has already carried out.
func (a *adoptionRequest) isRepeatedEndTxn() bool {
	r, ok := a.q.decoded.(*kmsg.EndTxnRequest)
	if !ok || a.q.OwnEpoch {
		return false
	}
	state := a.p.Newest.State
	if r.Commit {
		return state == "PrepareCommit" || state == "CompleteCommit"
	}
	return state == "PrepareAbort" || state == "CompleteAbort"
}

// takeOverID gets a producer id and epoch from this cluster for the moved producer, and stores them in the ledger. The parameter now is the
// coordinator's present entry for the transactional id. The InitProducerId request carries that entry's producer id and epoch, or an unused
// producer id if there is no entry. So the coordinator refuses the request if a successor has come first
// (TransactionCoordinator.prepareInitProducerIdTransit).
func (a *adoptionRequest) takeOverID(now *producers.Holder, done, refused func()) {
	expected := txnnote.Identity{ID: math.MaxInt64}
	if now != nil {
		expected = txnnote.IdentityOf(now)
	}
	a.init(expected, done, refused)
}

// initWithIDVersion is the first version of InitProducerId with a producer id (KIP-360).
const initWithIDVersion = 3

func (a *adoptionRequest) init(expected txnnote.Identity, done, refused func()) {
	req := &kmsg.InitProducerIDRequest{
		Version: initWithIDVersion, TransactionalID: &a.q.TransactionalID, TransactionTimeoutMillis: a.timeout,
		ProducerID: expected.ID, ProducerEpoch: expected.Epoch,
	}
	failed := func(err error) {
		switch {
		case errors.Is(err, kerr.InvalidProducerIDMapping) && expected.ID == math.MaxInt64:
			// Apache Kafka doesn't return this error for an unused producer id, but other brokers may.
			a.init(txnnote.Identity{ID: -1, Epoch: -1}, done, refused)
		case errors.Is(err, kerr.InvalidTransactionTimeout) && a.timeout > 1000:
			a.timeout = taggedTimeout(a.timeout / 4 * 3)
			a.init(expected, done, refused)
		// After INVALID_PRODUCER_EPOCH and PRODUCER_FENCED, the next try finds out who has taken the transactional id first.
		case errors.Is(err, kerr.InvalidProducerEpoch), errors.Is(err, kerr.ProducerFenced),
			errors.Is(err, kerr.ConcurrentTransactions), kerr.IsRetriable(err):
			a.x.After(adoptionPoll, a.nextTry(done, refused))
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
			a.runOffLoop(func(ctx context.Context) func() {
				a.storeAdoption(ctx, r)
				return done
			})
		case errors.Is(err, kerr.TransactionalIDAuthorizationFailed):
			a.q.respond(a.x, r.ErrorCode)
		case !errors.Is(err, kerr.NotCoordinator):
			failed(err)
		case key != protocol.KeyProduce && key != protocol.KeyTxnOffsetCommit:
			a.q.respond(a.x, r.ErrorCode) // the client then looks its coordinator up again
		default:
			// With KIP-890, a transaction can begin at any broker, so this broker need not be the coordinator. The client's login can't be
			// used at another broker, so Lockstep sends the request with its own login. This is safe, because a broker authorises a request
			// before it returns NOT_COORDINATOR. So the client is known to have the right (W14).
			a.runOffLoop(func(ctx context.Context) func() {
				own := *req
				r, err := own.RequestWith(ctx, a.thisCluster.coordinators.Client())
				if err == nil {
					err = kerr.ErrorForCode(r.ErrorCode)
				}
				if err != nil {
					return func() { failed(err) }
				}
				a.storeAdoption(ctx, r)
				return done
			})
		}
	})
}

// nextTry returns a function that tries again to take the transactional id over. The function reads the coordinator's entry anew, because
// the coordinator may have raised the epoch to end a leftover transaction.
func (a *adoptionRequest) nextTry(done, refused func()) func() {
	if !a.p.MustAbort {
		return a.queryCoordinator
	}
	return func() {
		id := a.q.TransactionalID
		a.runOffLoop(func(ctx context.Context) func() {
			all, err := a.thisCluster.coordinators.describe(ctx, id)
			now := all[id]
			return func() {
				switch {
				case err != nil:
					a.x.After(adoptionPoll, a.nextTry(done, refused))
				case a.mayBeAdopted(id):
					done()
				case a.takenBySuccessor(now):
					// Taking the id back would fence the newer producer in favour of its predecessor.
					refused()
				default:
					a.takeOverID(now, done, refused)
				}
			}
		})
	}
}

// takenBySuccessor reports whether another producer has taken the transactional id on this cluster since the switch. Lockstep must not take
// such an id back.
func (a *adoptionRequest) takenBySuccessor(now *producers.Holder) bool {
	taken := producers.Handover{Local: a.p.Local}.UsedSinceSwitch(now)
	switch {
	case !taken:
		return false
	case a.abandoned(now):
		// Lockstep itself has taken the id, and no producer has used it since. An instance may have died before it could store the takeover
		// in the ledger (W23).
		return false
	case a.resumed && takenByLockstep(now):
		// Lockstep has taken the id for this very producer, and the ledger has lost the entry about that takeover (W33).
		return false
	}
	return true
}

// storeAdoption writes the producer's old and new producer id and epoch to the ledger. It goes on even if the client's request ends,
// because without this ledger entry the producer would be treated as fenced.
func (a *adoptionRequest) storeAdoption(ctx context.Context, r *kmsg.InitProducerIDResponse) {
	id := a.q.TransactionalID
	a.storing.Store(id, true)
	defer a.storing.Delete(id)
	note := txnnote.Adoption{
		Client:  *a.p.Client,
		Broker:  txnnote.Identity{ID: r.ProducerID, Epoch: r.ProducerEpoch},
		Aborted: a.p.MustAbort,
	}
	if a.resumed { // delete the sequence numbers that were stored for the producer's earlier epoch
		a.persist(ctx, id, func() error { return a.notes.DeleteAdoptions(ctx, a.atSwitch, []string{id}) })
	}
	if a.persist(ctx, id, func() error { return a.notes.PutAdoption(ctx, a.atSwitch, id, note) }) {
		if a.OnAdoption != nil {
			a.OnAdoption(txnnote.ProducerInit{ID: id, TimeoutMillis: a.timeout, Adoption: &note})
		}
		a.thisCluster.coordinators.Log.Info("a transactional producer goes on here",
			"transactional_id", id, "producer_id", r.ProducerID, "epoch", r.ProducerEpoch)
	}
}

// persist retries a write to the ledger until it succeeds. It returns false if ctx ends first.
func (c *ProducerAdopter) persist(ctx context.Context, id string, write func() error) bool {
	for {
		err := write()
		if err == nil || !backoff.Sleep(ctx, time.Second) {
			return err == nil
		}
		c.thisCluster.coordinators.Log.Warn("a transactional producer waits until the ledger can be written",
			"transactional_id", id, "err", err)
	}
}

// fenceProducer responds with INVALID_PRODUCER_EPOCH to a producer that a successor has replaced.
func (c *ProducerAdopter) fenceProducer(x virtual.Exchange, q *txnRequest) {
	c.authorise(x, q, func() { q.respond(x, kerr.InvalidProducerEpoch.Code) })
}
