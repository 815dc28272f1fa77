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
	// storeWait is how long this instance waits for another instance to store a producer's new producer id in the ledger after a switch. If
	// the id doesn't appear in that time, this instance may conclude that a newer producer has the transactional id, and fence the waiting
	// producer.
	storeWait = 5 * time.Second
	// adoptionTimeout bounds how long a transactional producer's request waits after a switch, while Lockstep gets a new producer id for
	// the producer. After that time the connection is closed, and the client sends the request again.
	adoptionTimeout = 10 * time.Second
	// unknownTimeoutMillis is the transaction timeout for a producer whose own timeout is unknown. It is the brokers' default
	// transaction.max.timeout.ms, because a short timeout would abort the producer's transactions.
	unknownTimeoutMillis = 15 * 60 * 1000
	// minTaggedTimeout is the lowest transaction timeout, in milliseconds, that can mark an InitProducerId request as Lockstep's. Lockstep
	// marks its requests by shortening the timeout to a number that ends in 97. Timeouts below this limit are left unchanged.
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

// startedOnThisCluster reports whether a producer has got its producer id and epoch from this cluster's coordinator, and not from the other
// cluster. The proxy may have given the producer an alias of its id, which WithoutAlias undoes.
//
// It is not enough that the coordinator has the same id and epoch, because both clusters count producer ids from 0. Another instance may
// just have sent InitProducerId on behalf of a producer from the other cluster, and got the same numbers by chance. The result must be
// false then, so that the proxy shifts the producer's sequence numbers to begin at 0. Otherwise the broker would mistake a later batch for
// a duplicate.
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

	// unknown is set if the producer was not known at the switch. It may have come from the other cluster, or have started on this one.
	unknown    bool
	missedBump bool // the producer's epoch was raised without its knowledge; see missedEpochBump
	resumed    bool // the ledger has lost the producer id that Lockstep got for this producer earlier; see resume
	timeout    int32
	history    producers.TxnHistory // what the mirror has seen of the producer; see lookUpHistory
}

// beginAdoption starts to serve a request of a transactional producer that may have come from the other cluster. If necessary, Lockstep
// first adopts the producer, by sending InitProducerId on its behalf. Requests with the same transactional id are served one at a time.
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
				// The producer was not known at the switch, and its transactional id can't be described. The producer may have started on
				// this cluster, so its request is forwarded unchanged.
				a.skipAdoption()
			case a.unknown && taken && startedOnThisCluster(*a.p.Client, now):
				// The producer was not known at the switch. Its producer id and epoch were assigned by this cluster's coordinator after the
				// switch. So the producer has not moved, and its request is forwarded unchanged.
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

// lookUpHistory returns what the mirror has seen of the producer's transactions on the lost cluster. If this cluster may have assigned the
// producer id, lookUpHistory skips the look-up and returns an empty history. Both clusters count producer ids from 0, so the look-up could
// find a different producer with the same id.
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

// adopt gets a new producer id and epoch for a producer that has come from the other cluster, and then serves the request. Its argument is
// the present state of the transactional id at this cluster's coordinator.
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

// serveIfAdopted checks whether the ledger has a new producer id for this producer by now. Another instance may have stored one while the
// request was waiting. If so, serveIfAdopted serves the request and returns true.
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

// awaitAdoption is called when somebody has initialised the transactional id on this cluster since the switch. That was either a Lockstep
// instance on behalf of this producer, or a newer producer. Only an instance stores the new producer id in the ledger, so awaitAdoption
// waits for such a ledger entry.
//
// An instance stores the entry before the producer's first transaction begins. So if a transaction has begun, no entry is still to come,
// and awaitAdoption only waits until it has read the ledger to its end.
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

// decideAfterWait serves the request after awaitAdoption has waited for an instance to store the producer's new producer id in the ledger.
// current is the ledger, read to its end after that wait. So if current lacks the producer id, decideAfterWait assumes that it will never
// be stored.
func (a *adoptionRequest) decideAfterWait(current ledger.SyncedView, now *producers.Holder) {
	switch found, err := a.notes.In(current).Adoption(a.atSwitch, a.q.TransactionalID); {
	case found != nil || err != nil:
		a.serve(a.x, a.q)
	case a.abandoned(now):
		a.adopt(now)
	case takenByLockstep(now):
		// The coordinator has the special transaction timeout that marks Lockstep's InitProducerId requests. So no newer producer has
		// initialised the transactional id since.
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

// abandoned reports whether Lockstep has sent InitProducerId for the transactional id on a producer's behalf, and no transaction has begun
// since. That is also true while another instance is still storing the new producer id in the ledger. The caller must rule that case out,
// as awaitAdoption does by waiting.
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

// takeOverID sends InitProducerId on behalf of a producer that has come from the other cluster, and stores the new producer id and epoch in
// the ledger. Its first argument is the state of the transactional id, as just read from this cluster's coordinator.
//
// The request carries the producer id and epoch from that state, or an unused producer id if the state is nil. If a newer producer
// initialises the transactional id in the meantime, these numbers no longer match. The coordinator then refuses the request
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
			// The request carried MaxInt64, a producer id that nobody uses. Apache Kafka doesn't return this error for such an id, but
			// other brokers may. Try again without a producer id.
			a.init(txnnote.Identity{ID: -1, Epoch: -1}, done, refused)
		case errors.Is(err, kerr.InvalidTransactionTimeout) && a.timeout > 1000:
			a.timeout = taggedTimeout(a.timeout / 4 * 3)
			a.init(expected, done, refused)
		// INVALID_PRODUCER_EPOCH and PRODUCER_FENCED mean that somebody else has just initialised the transactional id. The next try finds
		// out who that was.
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
			// This broker is not the coordinator. With KIP-890, a transaction can begin with a request to any broker. The client's login is
			// valid only on the connection to this broker, so Lockstep sends InitProducerId to the coordinator with its own login.
			//
			// The client gains no right by this (W14). A broker checks the right to the transactional id before it returns NOT_COORDINATOR.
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

// nextTry returns a function that tries again to get a new producer id on the producer's behalf. The function first describes the
// transactional id anew, because the coordinator may have raised the epoch to end a leftover transaction.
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
		// Lockstep itself has initialised the id, on behalf of the producer that sent this request. The ledger entry about that is missing,
		// for example because the ledger was restored from an old export (W33).
		return false
	}
	return true
}

// storeAdoption writes a ledger entry that maps the producer id and epoch from the other cluster to those that this cluster has issued. It
// goes on even if the client's request ends. Without the entry, the proxy could assume that a newer producer has initialised the
// transactional id, and fence this producer.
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
