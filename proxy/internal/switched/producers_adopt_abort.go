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

// This file serves a producer that has moved to this cluster and can't go on with its transaction. Lockstep sends InitProducerId on the
// producer's behalf, and stores the new producer id and epoch in the ledger before it responds.
//
// That order matters if the producer misses the response, and retries with its old id and epoch. Without the ledger entry, the proxy would
// assume that a newer producer has the transactional id, and fence the producer (W33).

// abort makes the producer abort its transaction. Afterwards the producer needs a producer id from this cluster. If adopt is true, the
// front requests that id on the producer's behalf when the producer aborts. Without KIP-890, the front can't reliably make a client request
// the id itself: each library does so after different errors, and some never do.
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
		// The producer wants to abort, but the mirror has seen the transaction committed on the old cluster before that cluster was lost.
		// If the abort succeeded, the application would write the same records again.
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
	case !a.unknown, // the producer was known at the switch
		// This cluster's coordinator has the same producer id for the transactional id, possibly by chance. It might accept the request if
		// it were forwarded.
		a.p.Local != nil && a.p.Local.ProducerID == old.ID,
		a.p.Newest != nil && a.p.Newest.ProducerID == old.ID: // the producer has raised its epoch on the other cluster
		a.serveMoved(x, a.q, a.handover(a.q.TransactionalID))
	case key == protocol.KeyProduce:
		a.q.respond(x, kerr.InvalidProducerIDMapping.Code)
	case !adopt && a.p.Local != nil && initsOrEnds:
		// The producer was not known at the switch. The coordinator still remembers a producer with this transactional id (p.Local), from
		// when the clients last used this cluster. It may take that old producer for the newer of the two, and respond with a fencing
		// error. falseFenceExchange catches such a response, and serves the producer as one that has come from the other cluster.
		a.Handler.Handle(&falseFenceExchange{Exchange: x, Poster: x.(virtual.Poster), a: a})
	default: // Leave the request to the wrapped handler, which may be able to look the producer up in what was mirrored.
		a.Handler.Handle(x)
	}
}

// abortsCommittedTxn reports whether the producer is aborting a transaction that the mirror has seen committed on the lost cluster. The
// result is false without KIP-890, because only with KIP-890 does the producer epoch identify a transaction. It is also false if the
// producer has worked on this cluster since the switch (a.resumed), because the abort then concerns a transaction of this cluster.
func (a *adoptionRequest) abortsCommittedTxn() bool {
	return a.q.OwnEpoch && a.history.Outcome == producers.Committed && !a.resumed
}

// renewIdentity serves a request for a new producer id and epoch, from a producer that has come from the other cluster. Lockstep first
// sends InitProducerId itself, and then forwards the producer's request with the id and epoch that it got. The coordinator needs an id and
// epoch of its own in the request to recognise a retry.
func (a *adoptionRequest) renewIdentity() {
	a.nextTry(func() { a.serve(a.x, a.q) }, func() {
		if !a.serveIfAdopted() {
			a.q.respond(a.x, kerr.InvalidProducerEpoch.Code)
		}
	})()
}

// abortAdopted responds to an EndTxn with which a KIP-890 producer aborts a transaction from the other cluster. Lockstep has already sent
// InitProducerId on this cluster on the producer's behalf. This cluster has no transaction to abort, but the producer expects its next
// producer id and epoch in the response.
func (c *ProducerAdopter) abortAdopted(x virtual.Exchange, q *kmsg.EndTxnRequest, p txnnote.IDState) {
	virtual.AbortWithNewID(x, q, timeoutOf(p), func(next *kmsg.InitProducerIDRequest, done func(*kmsg.InitProducerIDResponse)) {
		virtual.SendRequest(x, next, done)
	})
}

// adoptOnAbortExchange wraps the EndTxn request with which a producer aborts its transaction after a switch. It delays a successful
// response until Lockstep has got a producer id for that producer on the new cluster. The producer needs that id for its next transaction,
// and might never request one itself.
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

// falseFenceExchange wraps a request of a transactional producer that was not known at the switch, but may have come from the other
// cluster. If the response fences the producer, the wrapper discards the response. It then serves the request as for a producer that is
// known to have come from the other cluster.
//
// Such a fencing is false, because nobody has taken the transactional id since the switch. The coordinator still remembers a producer from
// when the clients last used this cluster, and takes it for the newer of the two. The proxy can't always correct that from the producer's
// mirrored batches, because there may be too few of them.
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

// resume serves a producer for which Lockstep got a new producer id after a switch, if that id is no longer in the ledger. That can happen
// if the ledger was restored from an old export. The stored sequence numbers may be lost too. So the producer must abort, and Lockstep gets
// another producer id for it. The argument holds the producer id and epoch with which the producer has worked on this cluster.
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
		// Fail this offset commit. If it succeeded, the producer would go on to commit its transaction. The case above could mistake that
		// EndTxn for a retry of the previous transaction's commit.
		a.q.respond(a.x, kerr.InvalidProducerIDMapping.Code)
		return
	}
	a.abort(true)
}
