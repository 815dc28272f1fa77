package switched

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/clients/moved"
	"github.com/lockstep-kafka/lockstep/internal/producers"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/virtual"
)

// TxnAborter is the request handler that makes each transactional producer abort once after a switch. The producer then gets a new producer
// id and goes on (W5). Until the producer has that id, the handler responds in the broker's place, mostly with errors that cause the abort.
// It passes all other requests to the handler that it wraps.
type TxnAborter struct {
	Handler
	thisCluster, otherCluster *TxnIDSnapshot
	since                     time.Time
	taken                     sync.Map // transactional ids whose requests now go straight to the inner handler
}

// NewTxnAborter returns a handler that makes each transactional producer abort once after a switch, and passes all other requests to inner.
// The two snapshots list the transactional ids of the cluster that the clients move to, and of the cluster that they leave. The second
// snapshot is nil if its cluster is lost.
func NewTxnAborter(inner Handler, thisCluster, otherCluster *TxnIDSnapshot) *TxnAborter {
	return &TxnAborter{Handler: inner, thisCluster: thisCluster, otherCluster: otherCluster, since: time.Now()}
}

const snapshotPoll = 5 * time.Millisecond

func (t *TxnAborter) isRecentTxnRequest(hdr protocol.RequestHeader) bool {
	return transactional(hdr) && time.Since(t.since) < producers.Retention
}

// Intercepts reports whether the aborter must see a request. That is true for transactional requests until a limited time after the switch.
// It is always true for the requests that the wrapped handler intercepts.
func (t *TxnAborter) Intercepts(hdr protocol.RequestHeader) bool {
	return t.isRecentTxnRequest(hdr) || t.Handler.Intercepts(hdr)
}

// NeedsHandler reports whether a request must be passed to Handle.
func (t *TxnAborter) NeedsHandler(hdr protocol.RequestHeader, frame []byte) bool {
	return t.undecided(hdr, frame) || t.Handler.NeedsHandler(hdr, frame)
}

// undecided reports whether a request comes from a transactional producer that may have moved and has no producer id from this cluster yet.
func (t *TxnAborter) undecided(hdr protocol.RequestHeader, frame []byte) bool {
	if !t.isRecentTxnRequest(hdr) {
		return false
	}
	id := transactionalID(hdr, frame[hdr.HeaderLen:])
	if id == "" || t.thisCluster.pending() || t.otherCluster.pending() {
		return id != ""
	}
	_, taken := t.taken.Load(id)
	o := t.handover(id)
	switch {
	case taken:
		// Either a producer has initialised the transactional id on this cluster since the switch, or Lockstep lacks the right to describe
		// the id. In both cases, requests with this id are left to the coordinator.
		return false
	case !t.thisCluster.known():
		// The query for this cluster's transactional ids failed at the switch. So a producer from the other cluster can't be recognised.
		return false
	}
	// If neither cluster knew the id at the switch, no producer is known to have moved with it.
	return o.Local != nil || o.Remote != nil
}

func (t *TxnAborter) handover(id string) producers.Handover {
	if !t.otherCluster.known() {
		return producers.Handover{Local: t.thisCluster.holders[id], RemoteUnknown: true}
	}
	return producers.Handover{Local: t.thisCluster.holders[id], Remote: t.otherCluster.holders[id]}
}

// Handle serves one request.
func (t *TxnAborter) Handle(x virtual.Exchange) {
	if !t.undecided(x.Header(), x.Frame()) {
		t.Handler.Handle(x)
		return
	}
	if t.thisCluster.pending() || t.otherCluster.pending() {
		x.After(snapshotPoll, func() { t.Handle(x) })
		return
	}
	q, err := readRequest(x.Header(), x.Frame())
	if err != nil {
		x.Close(virtual.FaultBadFrame, err)
		return
	}
	if q.ProducerID < 0 { // a new producer registers the transactional id itself
		t.Handler.Handle(x)
		return
	}
	t.authorise(x, q, func() { t.decide(x, q) })
}

// authorise calls allowed if the client has the right to describe its transactional id. Otherwise the request goes on to the broker, which
// refuses it.
func (t *TxnAborter) authorise(x virtual.Exchange, q *txnRequest, allowed func()) {
	find := &kmsg.FindCoordinatorRequest{Version: 1, CoordinatorKey: q.TransactionalID, CoordinatorType: 1}
	virtual.SendRequest(x, find, func(r *kmsg.FindCoordinatorResponse) {
		if r.ErrorCode == kerr.TransactionalIDAuthorizationFailed.Code {
			t.Handler.Handle(x)
			return
		}
		allowed()
	})
}

// decide either passes a request on, fences its producer, or serves the producer as one that has come from the other cluster. It first
// checks at the coordinator whether a producer has initialised the transactional id since the switch, possibly through another instance. In
// that case the request is passed on.
func (t *TxnAborter) decide(x virtual.Exchange, q *txnRequest) {
	id := q.TransactionalID
	o := t.handover(id)
	t.thisCluster.coordinators.Go(func(ctx context.Context) {
		now, err := t.thisCluster.coordinators.describe(ctx, id)
		x.(virtual.Poster).Post(func() {
			switch treatment := o.TreatmentOf(q.Txn); {
			case errors.Is(err, kerr.TransactionalIDAuthorizationFailed), err == nil && o.UsedSinceSwitch(now[id]):
				t.taken.Store(id, true)
				t.Handler.Handle(x)
			case treatment == producers.PassThrough:
				t.Handler.Handle(x)
			case err != nil: // the client retries after the connection closes
				x.Close(virtual.FaultBrokerEOF, fmt.Errorf("describe transactional id %q: %w", id, err))
			case treatment == producers.Zombie:
				q.respond(x, kerr.InvalidProducerEpoch.Code)
			default:
				t.serveMoved(x, q, o)
			}
		})
	})
}

// serveMoved responds to a producer that has come from the other cluster, and has no producer id from this cluster yet.
func (t *TxnAborter) serveMoved(x virtual.Exchange, q *txnRequest, o producers.Handover) {
	switch r := q.decoded.(type) {
	case *kmsg.InitProducerIDRequest:
		fresh := *r
		fresh.ProducerID = -1
		fresh.ProducerEpoch = -1
		virtual.SendRequest(x, &fresh, func(a *kmsg.InitProducerIDResponse) { virtual.ReplyWithUnusedID(x, r, a) })
		return
	case *kmsg.EndTxnRequest:
		t.endMovedTxn(x, q, r, o)
		return
	case *kmsg.TxnOffsetCommitRequest:
		// Respond with success, and let the transaction fail at its commit, which endMovedTxn refuses. The offsets then never take effect.
		// An error at this point would make a client without KIP-890 abort but keep its old producer id, so it would have to abort a second
		// time.
		if r.Version < epochPerTxnVersion && o.Uncommitted(q.Txn) && !moved.ReplacesProducer(x.Header()) {
			q.respond(x, 0)
			return
		}
	}
	q.respond(x, kerr.InvalidProducerIDMapping.Code)
}

// endMovedTxn handles the EndTxn request of a transaction that began on the other cluster.
func (t *TxnAborter) endMovedTxn(x virtual.Exchange, q *txnRequest, r *kmsg.EndTxnRequest, o producers.Handover) {
	switch {
	case r.Commit && !o.Uncommitted(q.Txn):
		// The other cluster may have committed the transaction, so the response depends on whether its records were mirrored. The wrapped
		// handler looks that up, but only after the coordinator has rejected the producer id. So replace the id with one that the
		// coordinator will reject.
		r.ProducerID = producers.DisguiseID(r.ProducerID)
		body := x.Frame()[x.Header().HeaderLen:]
		changed := r.AppendTo(nil)
		if len(changed) != len(body) {
			x.Close(virtual.FaultBadFrame, fmt.Errorf("EndTxn: %w", protocol.ErrTrailing))
			return
		}
		copy(body, changed)
		t.Handler.Handle(x)
	case moved.ReplacesProducer(x.Header()):
		q.respond(x, kerr.InvalidProducerIDMapping.Code)
	case r.Commit:
		q.respond(x, kerr.UnknownProducerID.Code)
	case !q.OwnEpoch:
		// Confirm the abort. The producer still needs a producer id from this cluster, but without KIP-890 it requests that id separately,
		// with InitProducerId.
		q.respond(x, 0)
	default:
		virtual.AbortWithNewID(x, r, o.TimeoutMillis(), func(next *kmsg.InitProducerIDRequest, done func(*kmsg.InitProducerIDResponse)) {
			next.ProducerID = -1
			next.ProducerEpoch = -1
			virtual.SendRequest(x, next, done)
		})
	}
}
