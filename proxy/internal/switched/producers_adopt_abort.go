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

// This file serves a producer that has moved here and can't go on with its transaction. To adopt it, Lockstep takes its transactional
// id on this cluster, and stores the new producer id and epoch in the ledger. Whichever request does that, the adoption is stored
// before the response. Otherwise a producer that misses that response would be taken for its own predecessor (W33).

// abort makes the producer give its transaction up. Without KIP-890, clients differ in the errors after which they ask
// for a new identity, and some never do. So if the front can adopt the producer, it does that when the producer aborts.
func (a *arrival) abort(adopt bool) {
	x := a.x
	key := x.Header().Key
	adopt = adopt && !moved.IsStreams(x.Header())
	switch end, _ := a.q.decoded.(*kmsg.EndTxnRequest); {
	case !adopt:
	case key == protocol.KeyAddPartitionsToTxn, key == protocol.KeyAddOffsetsToTxn:
		a.q.answer(x, 0) // what follows fails instead, because a client that has added nothing sends no abort
		return
	case key == protocol.KeyProduce && x.Header().Version < addsItsPartitions:
		a.q.answer(x, kerr.TransactionAbortable.Code) // clients that don't know this code abort too
		return
	case end != nil && !end.Commit && a.givesUpItsCommit():
		// The producer aborts (end is its EndTxn), but the lost cluster has committed the transaction already. If the abort succeeded,
		// the application would write the same records again.
		a.q.answer(x, kerr.InvalidProducerIDMapping.Code)
		return
	case key == protocol.KeyInitProducerID, end != nil && !end.Commit && a.q.OwnEpoch:
		a.renew()
		return
	case end != nil && !end.Commit:
		x = &aborting{Exchange: x, Poster: x.(virtual.Poster), a: a}
	}

	there := a.p.Client.Real()
	if !a.stranger && !a.behind {
		there = txnnote.Of(a.p.There)
	}
	initsOrEnds := key == protocol.KeyInitProducerID || key == protocol.KeyEndTxn
	switch {
	case !a.q.become(x, there, nil):
	case !a.stranger, // it is known, or else:
		a.p.Here != nil && a.p.Here.ProducerID == there.ID,   // the coordinator might take it for its own
		a.p.There != nil && a.p.There.ProducerID == there.ID: // it has raised its epoch there
		a.move(x, a.q, a.handover(a.q.TransactionalID))
	case key == protocol.KeyProduce:
		a.q.answer(x, kerr.InvalidProducerIDMapping.Code)
	case !adopt && a.p.Here != nil && initsOrEnds:
		// The switch has not noted this producer (a stranger). The coordinator has an entry for the id from an earlier time that
		// clients spent here (p.Here), and may take that for a successor and fence the producer. succeeding catches that error, and
		// treats the producer as one that has moved.
		a.Handler.Handle(&succeeding{Exchange: x, Poster: x.(virtual.Poster), a: a})
	default: // the mirror may know more of it
		a.Handler.Handle(x)
	}
}

// givesUpItsCommit reports whether a producer aborts a transaction that the mirror has seen the lost cluster commit. Only with KIP-890
// (OwnEpoch) does the epoch tell which transaction that was. A resumed producer has worked here since, so its abort is about a later
// transaction.
func (a *arrival) givesUpItsCommit() bool {
	return a.q.OwnEpoch && a.history.Outcome == producers.Committed && !a.resumed
}

// renew serves a request that asks for a new identity. The adopted one stands in for the producer's own, so the coordinator
// recognises the request if it comes again.
func (a *arrival) renew() {
	a.again(func() { a.serve(a.x, a.q) }, func() {
		if !a.adopted() {
			a.q.answer(a.x, kerr.InvalidProducerEpoch.Code)
		}
	})()
}

// abortAdopted answers the abort of an adopted producer with KIP-890, which has no transaction here and expects its next identity.
func (c *Carried) abortAdopted(x virtual.Exchange, q *kmsg.EndTxnRequest, p txnnote.Passage) {
	virtual.AbortWithNewID(x, q, timeoutOf(p), func(next *kmsg.InitProducerIDRequest, done func(*kmsg.InitProducerIDResponse)) {
		virtual.SendRequest(x, next, done)
	})
}

// aborting takes the id before the producer hears that its abort has succeeded.
type aborting struct {
	virtual.Exchange
	virtual.Poster
	a *arrival
}

func (w *aborting) Forward() { forwardAndReply(w) }

func (w *aborting) Reply(body [][]byte) {
	r := kmsg.NewPtrEndTxnResponse()
	reply := func() { w.Exchange.Reply(body) }
	switch {
	case protocol.DecodeBody(w.Header().Version, body[0], r) != nil || r.ErrorCode != 0:
		reply()
	case w.a.q.become(w.Exchange, *w.a.p.Client, nil):
		w.a.again(reply, reply)()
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

// resume serves a producer whose adoption the ledger has lost, as after an import from an old export. Its sequences may be lost
// too, so it aborts and is adopted again. now is the identity under which it has worked here.
func (a *arrival) resume(now *producers.Holder) {
	a.p.Broken = true
	a.resumed = true
	switch r := a.q.decoded.(type) {
	case *kmsg.EndTxnRequest:
		if !r.Commit {
			break
		}
		if now.State != "PrepareCommit" && now.State != "CompleteCommit" {
			a.q.answer(a.x, kerr.UnknownProducerID.Code)
			return
		}
		// It has missed the answer, which the coordinator repeats.
		was := txnnote.Of(now)
		if a.q.OwnEpoch {
			was.Epoch--
		}
		if a.q.become(a.x, was, nil) {
			a.Handler.Handle(a.x)
		}
		return
	case *kmsg.TxnOffsetCommitRequest: // after a success, the next commit could be taken for the last one
		a.q.answer(a.x, kerr.InvalidProducerIDMapping.Code)
		return
	}
	a.abort(true)
}
