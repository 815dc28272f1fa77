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

// Transactions hands transactional ids over after a switch, so that each producer aborts once and goes on (W5). It
// answers a producer that has moved until the producer has taken its id here. All else goes to the inner handler.
type Transactions struct {
	Handler
	here, there *Census
	since       time.Time
	taken       sync.Map // the ids of either census that need no more help
}

// NewTransactions wraps the handler of the cluster at which clients arrive. there is nil if the other one is lost.
func NewTransactions(inner Handler, here, there *Census) *Transactions {
	return &Transactions{Handler: inner, here: here, there: there, since: time.Now()}
}

const censusPoll = 5 * time.Millisecond

func (t *Transactions) watches(hdr protocol.RequestHeader) bool {
	return transactional(hdr) && time.Since(t.since) < producers.Retention
}

// Intercepts adds the requests of transactions to the inner handler's.
func (t *Transactions) Intercepts(hdr protocol.RequestHeader) bool {
	return t.watches(hdr) || t.Handler.Intercepts(hdr)
}

// NeedsHandler reports whether a frame needs Handle.
func (t *Transactions) NeedsHandler(hdr protocol.RequestHeader, frame []byte) bool {
	return t.undecided(hdr, frame) || t.Handler.NeedsHandler(hdr, frame)
}

// undecided reports whether a request names a transactional id whose producer may have moved, and has yet to get a producer id here.
// t.here and t.there list the coordinators' entries at the switch, on this cluster and on the one that the clients have left.
func (t *Transactions) undecided(hdr protocol.RequestHeader, frame []byte) bool {
	if !t.watches(hdr) {
		return false
	}
	id := transactionalID(hdr, frame[hdr.HeaderLen:])
	if id == "" || t.here.pending() || t.there.pending() {
		return id != ""
	}
	_, taken := t.taken.Load(id)
	o := t.handover(id)
	switch {
	case taken:
		// A producer has taken the id here since the switch, or Lockstep may not describe it. The coordinator alone serves it now.
		return false
	case !t.here.known():
		// This cluster has not described its ids, so there is nothing to judge a producer by.
		return false
	}
	// If neither cluster knew the id at the switch, no producer is known to have moved with it.
	return o.Here != nil || o.There != nil
}

func (t *Transactions) handover(id string) producers.Handover {
	if !t.there.known() {
		return producers.Handover{Here: t.here.holders[id], Blind: true}
	}
	return producers.Handover{Here: t.here.holders[id], There: t.there.holders[id]}
}

// Handle serves one request.
func (t *Transactions) Handle(x virtual.Exchange) {
	if !t.undecided(x.Header(), x.Frame()) {
		t.Handler.Handle(x)
		return
	}
	if t.here.pending() || t.there.pending() {
		x.After(censusPoll, func() { t.Handle(x) })
		return
	}
	q, err := readRequest(x.Header(), x.Frame())
	if err != nil {
		x.Close(virtual.FaultBadFrame, err)
		return
	}
	if q.ProducerID < 0 { // a new producer takes the id by itself
		t.Handler.Handle(x)
		return
	}
	t.authorise(x, q, func() { t.decide(x, q) })
}

// authorise calls allowed if the broker lets the client know about its transactional id. Otherwise the broker gets the
// request, and refuses it.
func (t *Transactions) authorise(x virtual.Exchange, q *request, allowed func()) {
	find := &kmsg.FindCoordinatorRequest{Version: 1, CoordinatorKey: q.TransactionalID, CoordinatorType: 1}
	virtual.SendRequest(x, find, func(r *kmsg.FindCoordinatorResponse) {
		if r.ErrorCode == kerr.TransactionalIDAuthorizationFailed.Code {
			t.Handler.Handle(x)
			return
		}
		allowed()
	})
}

// decide asks the coordinator whether the id has been taken, which may have happened through another instance.
func (t *Transactions) decide(x virtual.Exchange, q *request) {
	id := q.TransactionalID
	o := t.handover(id)
	t.here.of.Go(func(ctx context.Context) {
		now, err := t.here.of.describe(ctx, id)
		x.(virtual.Poster).Post(func() {
			switch verdict := o.Judge(q.Txn); {
			case errors.Is(err, kerr.TransactionalIDAuthorizationFailed), err == nil && o.Taken(now[id]):
				t.taken.Store(id, true)
				t.Handler.Handle(x)
			case verdict == producers.Stays:
				t.Handler.Handle(x)
			case err != nil: // the client tries again
				x.Close(virtual.FaultBrokerEOF, fmt.Errorf("describe transactional id %q: %w", id, err))
			case verdict == producers.Zombie:
				q.answer(x, kerr.InvalidProducerEpoch.Code)
			default:
				t.move(x, q, o)
			}
		})
	})
}

// move answers a producer that has no id of this cluster yet.
func (t *Transactions) move(x virtual.Exchange, q *request, o producers.Handover) {
	switch r := q.decoded.(type) {
	case *kmsg.InitProducerIDRequest:
		fresh := *r
		fresh.ProducerID = -1
		fresh.ProducerEpoch = -1
		virtual.SendRequest(x, &fresh, func(a *kmsg.InitProducerIDResponse) { virtual.ReplyWithUnusedID(x, r, a) })
		return
	case *kmsg.EndTxnRequest:
		t.end(x, q, r, o)
		return
	case *kmsg.TxnOffsetCommitRequest:
		// No error in this answer makes a client without KIP-890 ask for a new id, so it would abort twice. The offsets
		// count only with the commit, and end refuses that.
		if r.Version < ownEpochs && o.Uncommitted(q.Txn) && !moved.ReplacesProducer(x.Header()) {
			q.answer(x, 0)
			return
		}
	}
	q.answer(x, kerr.InvalidProducerIDMapping.Code)
}

// end ends a transaction that began on the other cluster.
func (t *Transactions) end(x virtual.Exchange, q *request, r *kmsg.EndTxnRequest, o producers.Handover) {
	switch {
	case r.Commit && !o.Uncommitted(q.Txn):
		// Only the mirror knows whether the records are here. Its handler looks if the coordinator disowns the producer.
		r.ProducerID = producers.Disowned(r.ProducerID)
		body := x.Frame()[x.Header().HeaderLen:]
		changed := r.AppendTo(nil)
		if len(changed) != len(body) {
			x.Close(virtual.FaultBadFrame, fmt.Errorf("EndTxn: %w", protocol.ErrTrailing))
			return
		}
		copy(body, changed)
		t.Handler.Handle(x)
	case moved.ReplacesProducer(x.Header()):
		q.answer(x, kerr.InvalidProducerIDMapping.Code)
	case r.Commit:
		q.answer(x, kerr.UnknownProducerID.Code)
	case !q.OwnEpoch:
		q.answer(x, 0) // such a client asks for its next id by itself
	default:
		virtual.AbortWithNewID(x, r, o.TimeoutMillis(), func(next *kmsg.InitProducerIDRequest, done func(*kmsg.InitProducerIDResponse)) {
			next.ProducerID = -1
			next.ProducerEpoch = -1
			virtual.SendRequest(x, next, done)
		})
	}
}
