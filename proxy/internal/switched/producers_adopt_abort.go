package switched

import (
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/clients/moved"
	"github.com/lockstep-kafka/lockstep/internal/producers"
	"github.com/lockstep-kafka/lockstep/internal/producers/txnnote"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/virtual"
)

// This file serves a producer that has moved to this cluster and can't go on with its transaction. Lockstep takes the producer's
// transactional id over on this cluster, and stores the new producer id and epoch in the ledger. They are always stored before the response
// is sent. Otherwise a producer that misses the response would be mistaken for its own predecessor (W33).

// abort makes the producer abort its transaction. If adopt is true, the front gets a new producer id on the producer's behalf when the
// producer aborts. The front can't rely on the client for this. Without KIP-890, clients differ in the errors after which they request a
// new producer id, and some never request one.
func (a *adoptionRequest) abort(adopt bool) {
	x := a.x
	key := x.Header().Key
	adopt = adopt && !moved.IsStreams(x.Header())
	switch end, _ := a.q.decoded.(*kmsg.EndTxnRequest); {
	case !adopt:
	case key == protocol.KeyAddPartitionsToTxn, key == protocol.KeyAddOffsetsToTxn:
		// Respond with success, and let the next request fail instead. A client that has added nothing to its transaction would send no
		// abort.
		a.q.respond(x, 0)
		return
	case key == protocol.KeyProduce && x.Header().Version < implicitAddVersion:
		a.q.respond(x, kerr.TransactionAbortable.Code) // clients that don't know this error code abort too
		return
	case end != nil && !end.Commit && a.abortsCommittedTxn():
		// The producer aborts (end is its EndTxn), but the lost cluster has committed the transaction already. If the abort succeeded,
		// the application would write the same records again.
		a.q.respond(x, kerr.InvalidProducerIDMapping.Code)
		return
	case key == protocol.KeyInitProducerID, end != nil && !end.Commit && a.q.OwnEpoch:
		a.renewIdentity()
		return
	case end != nil && !end.Commit:
		x = &adoptOnAbortExchange{Exchange: x, Poster: x.(virtual.Poster), a: a}
	}

	old := a.p.Client.WithoutAlias()
	if !a.unknown && !a.missedBump {
		old = txnnote.IdentityOf(a.p.Newest)
	}
	initsOrEnds := key == protocol.KeyInitProducerID || key == protocol.KeyEndTxn
	switch {
	case !a.q.rewriteIdentity(x, old, nil):
	case !a.unknown, // the switch has an entry for the producer
		// this cluster's coordinator might mistake the producer for one of its own
		a.p.Local != nil && a.p.Local.ProducerID == old.ID,
		a.p.Newest != nil && a.p.Newest.ProducerID == old.ID: // the producer has raised its epoch on the other cluster
		a.serveMoved(x, a.q, a.handover(a.q.TransactionalID))
	case key == protocol.KeyProduce:
		a.q.respond(x, kerr.InvalidProducerIDMapping.Code)
	case !adopt && a.p.Local != nil && initsOrEnds:
		// The switch has no entry for this producer. But the coordinator still has an entry for the transactional id (p.Local), from the
		// clients' earlier time on this cluster. The coordinator may mistake that entry for a successor, and fence the producer.
		// falseFenceExchange catches this error, and treats the producer as moved.
		a.Handler.Handle(&falseFenceExchange{Exchange: x, Poster: x.(virtual.Poster), a: a})
	default: // the inner handler may know more about the producer from the mirror
		a.Handler.Handle(x)
	}
}

// abortsCommittedTxn reports whether the producer aborts a transaction that the mirror has seen committed on the lost cluster. The producer
// epoch identifies the transaction only with KIP-890 (OwnEpoch). If a.resumed is set, the producer has worked on this cluster since the
// switch, so it aborts a later transaction.
func (a *adoptionRequest) abortsCommittedTxn() bool {
	return a.q.OwnEpoch && a.history.Outcome == producers.Committed && !a.resumed
}

// renewIdentity serves a moved producer's request for a new producer id and epoch. Lockstep first takes the transactional id over, and
// forwards the request with the producer id and epoch from that takeover. This lets the coordinator recognise a retry of the request.
func (a *adoptionRequest) renewIdentity() {
	a.nextTry(func() { a.serve(a.x, a.q) }, func() {
		if !a.serveIfAdopted() {
			a.q.respond(a.x, kerr.InvalidProducerEpoch.Code)
		}
	})()
}

// abortAdopted responds to the abort of a moved KIP-890 producer whose transactional id Lockstep has already taken over. The producer has
// no transaction on this cluster, and expects its next producer id and epoch in the response.
func (c *ProducerAdopter) abortAdopted(x virtual.Exchange, q *kmsg.EndTxnRequest, p txnnote.IDState) {
	virtual.AbortWithNewID(x, q, timeoutOf(p), func(next *kmsg.InitProducerIDRequest, done func(*kmsg.InitProducerIDResponse)) {
		virtual.SendRequest(x, next, done)
	})
}

// adoptOnAbortExchange wraps the EndTxn request with which a moved producer aborts its transaction. It delays a successful response until
// Lockstep has got a producer id for that producer on the new cluster.
type adoptOnAbortExchange struct {
	virtual.Exchange
	virtual.Poster
	a *adoptionRequest
}

func (w *adoptOnAbortExchange) Forward() { forwardAndReply(w) }

func (w *adoptOnAbortExchange) Reply(body [][]byte) {
	r := kmsg.NewPtrEndTxnResponse()
	reply := func() { w.Exchange.Reply(body) }
	switch {
	case protocol.DecodeBody(w.Header().Version, body[0], r) != nil || r.ErrorCode != 0:
		reply()
	case w.a.q.rewriteIdentity(w.Exchange, *w.a.p.Client, nil):
		w.a.nextTry(reply, reply)()
	}
}

// falseFenceExchange wraps a request of a transactional producer that may have moved to this cluster unnoticed by the switch. If the
// response fences the producer, the wrapper discards the response and treats the producer as moved.
//
// Such a fencing is false, because nobody has taken the transactional id since the switch. The coordinator still has a producer from the
// clients' earlier time on this cluster, and mistakes it for a successor. The mirror may have seen too few of the moved producer's batches
// to correct that mistake.
type falseFenceExchange struct {
	virtual.Exchange
	virtual.Poster
	a *adoptionRequest
}

func (s *falseFenceExchange) Forward() { forwardAndReply(s) }

func (s *falseFenceExchange) Reply(body [][]byte) {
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
	s.a.serveMoved(s.Exchange, s.a.q, s.a.handover(s.a.q.TransactionalID))
}

// resume serves a moved producer after the ledger has lost the producer id that Lockstep got for it. That can happen after an import from
// an old export. The stored sequence numbers may be lost too. So the producer must abort, and Lockstep takes its transactional id over
// again. The parameter now has the producer id and epoch with which the producer has worked on this cluster.
func (a *adoptionRequest) resume(now *producers.Holder) {
	a.p.MustAbort = true
	a.resumed = true
	switch r := a.q.decoded.(type) {
	case *kmsg.EndTxnRequest:
		if !r.Commit {
			break
		}
		if now.State != "PrepareCommit" && now.State != "CompleteCommit" {
			a.q.respond(a.x, kerr.UnknownProducerID.Code)
			return
		}
		// The transaction is committed, but the producer has missed the response. Forward the request, so that the coordinator repeats the
		// response.
		was := txnnote.IdentityOf(now)
		if a.q.OwnEpoch {
			was.Epoch--
		}
		if a.q.rewriteIdentity(a.x, was, nil) {
			a.Handler.Handle(a.x)
		}
		return
	case *kmsg.TxnOffsetCommitRequest:
		// If this request succeeded, the producer's next commit could be mistaken for a retry of its last commit.
		a.q.respond(a.x, kerr.InvalidProducerIDMapping.Code)
		return
	}
	a.abort(true)
}
