package proxy

import (
	"bytes"
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/virtual"
)

// If zero_loss protects transactions, a failover reads their outcomes from the zero-loss journal, a topic on the other cluster. A
// transaction's offsets and outcome are written to the journal before the client gets the response. The intent to end a transaction is
// written before the coordinator gets the EndTxn (Z10).
//
// After a switch, the proxy may replace the producer id in a client's requests. The journal's entries are built after that replacement, so
// they have the producer id that the brokers use.

// txnRecorder returns the writer of the zero-loss journal if a request with this key must be written to the journal, and otherwise nil.
func (s *session) txnRecorder(key int16) zeroloss.TxnRecorder {
	if key != protocol.KeyEndTxn && key != protocol.KeyTxnOffsetCommit {
		return nil
	}
	if d, ok := s.route.policy.(zeroloss.TxnRecorder); ok && d.Decides() {
		return d
	}
	return nil
}

const (
	// sendLimit is how long after its arrival a request may still be sent to the broker. It is shorter than the default request timeout of
	// every client library, so the client has not yet sent the request again.
	sendLimit = 9 * time.Second
	// journalLimit is how long a request may wait for its entry to be written to the zero-loss journal. The limit is longer than the
	// clients' default timeouts, so a client normally times out before it gets an error. Clients also time out at a coordinator whose
	// follower lags. A shorter limit would be worse, because kafkajs never repeats an EndTxn after an error.
	journalLimit = time.Minute
	// overtakenAfter is how long after its arrival a request may be sent to the broker without another check that its transaction is still
	// current. After this time, a client whose connection was reset may have repeated the request on a new connection, and begun its next
	// transaction. The front may not have noticed the reset.
	overtakenAfter = 100 * time.Millisecond
)

// journalledRequest is an EndTxn or a TxnOffsetCommit that the proxy is handling with zero_loss.transactions. The proxy sends the request
// to the broker, and stores the result in the journal, a topic on the other cluster. Only then does the client get the response.
type journalledRequest struct {
	x           *exchange
	version     int16
	body        []byte
	fromHandler bool // fromHandler is true if a request handler has sent the request, and false if the client's request is forwarded.
	done        func(response []byte, err error)
	due         time.Time // until when the request may be sent to the broker
	arrivedAt   time.Time
	// txnStart is the start time of the transaction that was open when the request arrived. It is 0 until that is known, and -1 if no
	// transaction was open.
	txnStart int64

	end     *kmsg.EndTxnRequest // exactly one of end and offsets is set
	offsets *kmsg.TxnOffsetCommitRequest
	step    zeroloss.TxnStep // the fields that all of the request's journal entries have in common
}

// sendJournalled sends the exchange's request to the broker, and writes the result to the zero-loss journal. done gets the broker's
// response, or an error after which clients try again.
func (x *exchange) sendJournalled(version int16, bufs [][]byte, fromHandler bool, done func([]byte, error)) {
	r := &journalledRequest{x: x, version: version, body: bytes.Join(bufs, nil), fromHandler: fromHandler, done: done}
	r.arrivedAt = time.Now()
	r.due = time.Now().Add(sendLimit)
	q := kmsg.RequestForKey(x.hdr.Key)
	if err := protocol.DecodeBody(version, r.body, q); err != nil {
		x.Close(virtual.FaultBadFrame, err)
		return
	}
	switch q := q.(type) {
	case *kmsg.EndTxnRequest:
		r.end = q
		r.step = zeroloss.TxnStep{ID: q.TransactionalID, Identity: zeroloss.Identity{Producer: q.ProducerID, Epoch: q.ProducerEpoch}}
	case *kmsg.TxnOffsetCommitRequest:
		r.offsets = q
		r.step = zeroloss.TxnStep{ID: q.TransactionalID, Identity: zeroloss.Identity{Producer: q.ProducerID, Epoch: q.ProducerEpoch}}
	}
	r.try()
}

// forwardJournalled is like Forward, for a request that must be written to the zero-loss journal.
func (x *exchange) forwardJournalled() {
	x.sendJournalled(x.hdr.Version, [][]byte{x.frame[x.hdr.HeaderLen:]}, false, func(response []byte, err error) {
		if err == nil {
			x.Reply([][]byte{response})
		}
	})
}

// try makes one attempt to send the EndTxn or TxnOffsetCommit to the broker. For an EndTxn, it first writes the intent to end the
// transaction to the journal, a topic on the other cluster. The intent lists the transaction's partitions, which try requests from the
// coordinator. That request needs no extra ACL, because a client that may end a transaction may also describe it.
func (r *journalledRequest) try() {
	if r.end == nil {
		// A TxnOffsetCommit goes to the broker first. Its offsets are written to the zero-loss journal once the broker has accepted them.
		r.send()
		return
	}

	intent := r.step
	intent.Since = r.x.txnRecorder.Position()
	intent.Intent = true
	r.ifOpen(func(partitions []partkey.Key) {
		intent.Partitions = partitions
		r.writeStep(intent, func() {
			switch {
			case r.late():
				// Writing the intent has taken so long that the client may have sent the request again. The checks begin anew.
				r.try()
			case r.mayBeOvertaken():
				// The client may have begun its next transaction meanwhile, which this EndTxn must not end.
				r.ifOpen(func([]partkey.Key) { r.send() })
			default:
				r.send()
			}
		})
	})
}

// ifOpen checks whether the transaction that the EndTxn was meant for is still open. If so, it passes the transaction's partitions to the
// callback. Otherwise ifOpen completes the request itself, by refusing it or by sending it to the broker.
func (r *journalledRequest) ifOpen(then func([]partkey.Key)) {
	q := &kmsg.DescribeTransactionsRequest{TransactionalIDs: []string{r.step.ID}}
	if _, _, ok := r.x.UpstreamVersion(q.Key()); !ok {
		r.x.Log().Warn("no transaction can end, because zero_loss.transactions needs brokers of Kafka 3.0 or later",
			"transactional_id", r.step.ID)
		r.refuse(kerr.CoordinatorLoadInProgress.Code)
		return
	}
	virtual.SendRequest(r.x, q, func(a *kmsg.DescribeTransactionsResponse) {
		if len(a.TransactionStates) != 1 {
			r.refuse(kerr.CoordinatorLoadInProgress.Code)
			return
		}
		switch t := a.TransactionStates[0]; {
		case t.ErrorCode != 0 && t.ErrorCode != kerr.TransactionalIDNotFound.Code:
			r.refuse(t.ErrorCode)
		case t.State != "Ongoing" || t.ProducerID != r.step.Producer || t.ProducerEpoch != r.step.Epoch:
			// This producer has no open transaction, so the coordinator refuses the EndTxn or repeats an earlier response.
			r.txnStart = cmp.Or(r.txnStart, -1)
			r.send()
		case !r.matchesTxn(t.StartTimestamp):
			// The open transaction may be a later one than the EndTxn was meant for, and must not be ended by it.
			r.refuse(kerr.CoordinatorNotAvailable.Code)
		default:
			var partitions []partkey.Key
			for _, topic := range t.Topics {
				for _, n := range topic.Partitions {
					partitions = append(partitions, partkey.Of(topic.Topic, n))
				}
			}
			then(partitions)
		}
	})
}

func (r *journalledRequest) mayBeOvertaken() bool { return time.Since(r.arrivedAt) > overtakenAfter }

func (r *journalledRequest) late() bool { return time.Now().After(r.due) }

// matchesTxn reports whether the EndTxn was meant for the open transaction that began at the given time. If so, the EndTxn is still safe to
// send to the broker, and matchesTxn renews its deadline, r.due.
func (r *journalledRequest) matchesTxn(began int64) bool {
	if r.txnStart == 0 && !r.late() {
		r.txnStart = began
	}
	if r.txnStart != began {
		return false
	}
	r.due = time.Now().Add(sendLimit)
	return true
}

// send sends the EndTxn or TxnOffsetCommit to the broker, and writes the result to the zero-loss journal on the other cluster. A request
// that is past its deadline is refused instead. The client may have begun its next transaction by then, and without KIP-890 the broker
// would apply the request to that transaction.
func (r *journalledRequest) send() {
	if r.late() {
		r.refuse(kerr.CoordinatorNotAvailable.Code)
		return
	}
	step := r.step
	step.Since = r.x.txnRecorder.Position()
	r.x.sendToBroker(r.x.hdr.Key, r.version, [][]byte{slices.Clone(r.body)}, r.fromHandler, func(response []byte, err error) {
		if err == nil {
			err = r.addAccepted(&step, response)
			if err != nil {
				r.x.Close(virtual.FaultProtocolError, err)
				err = virtual.ErrExchangeOver
			}
		}

		// If the broker has neither ended the transaction nor accepted an offset, a failover has nothing to preserve. The client then
		// need not wait for the journal.
		nothingAccepted := step.Outcome == zeroloss.Undecided && len(step.Offsets) == 0
		if err != nil || nothingAccepted {
			r.done(response, err)
			return
		}
		r.writeStep(step, func() { r.done(response, nil) })
	})
}

// addAccepted reads from the broker's response how the transaction has ended, or which offsets were committed. It stores the result in
// step, which will be written to the zero-loss journal on the other cluster.
func (r *journalledRequest) addAccepted(step *zeroloss.TxnStep, response []byte) error {
	a := kmsg.ResponseForKey(r.x.hdr.Key)
	if err := protocol.DecodeBody(r.version, response, a); err != nil {
		return err
	}
	switch a := a.(type) {
	case *kmsg.EndTxnResponse:
		if a.ErrorCode == 0 && r.end.Commit {
			step.Outcome = zeroloss.Committed
		} else if a.ErrorCode == 0 {
			step.Outcome = zeroloss.Aborted
		}
	case *kmsg.TxnOffsetCommitResponse:
		step.Offsets = acceptedOffsets(r.offsets, a)
	}
	return nil
}

// acceptedOffsets returns the offsets of a TxnOffsetCommit, except for the partitions that the response refuses. If the request lists a
// partition more than once, only its last offset is returned.
func acceptedOffsets(q *kmsg.TxnOffsetCommitRequest, a *kmsg.TxnOffsetCommitResponse) (offsets []zeroloss.GroupOffset) {
	type topicPartition struct {
		topic     string
		id        [16]byte
		partition int32
	}
	done := map[topicPartition]bool{}
	for _, t := range a.Topics {
		for _, p := range t.Partitions {
			done[topicPartition{t.Topic, t.TopicID, p.Partition}] = p.ErrorCode != 0
		}
	}
	for _, t := range slices.Backward(q.Topics) {
		for _, p := range slices.Backward(t.Partitions) {
			if at := (topicPartition{t.Topic, t.TopicID, p.Partition}); !done[at] {
				o := zeroloss.GroupOffset{Group: q.Group, Topic: t.Topic, TopicID: t.TopicID, Partition: p.Partition, Offset: p.Offset}
				if p.Metadata != nil {
					o.Metadata = *p.Metadata
				}
				offsets = append(offsets, o)
				done[at] = true
			}
		}
	}
	return offsets
}

// writeStep writes one entry about the transaction to the zero-loss journal, a topic on the other cluster. Once the entry is stored or the
// hold is lifted, the callback runs on the event loop. If neither happens and time is left, writeStep starts again with the client's EndTxn
// or TxnOffsetCommit (see try).
func (r *journalledRequest) writeStep(step zeroloss.TxnStep, then func()) {
	x, d := r.x, r.x.txnRecorder
	started := x.s.p.background(func(ctx context.Context) {
		ctx, cancel := context.WithDeadline(ctx, r.arrivedAt.Add(journalLimit))
		defer cancel()
		switch {
		case d.Record(ctx, step):
			x.Post(then)
		case r.offsets != nil && r.mayBeOvertaken() && d.HasNewerIntent(step):
			// The producer has begun to end its transaction. If the offsets were sent again, they could become part of its next transaction
			// (Z12).
			x.Post(func() { r.refuse(kerr.CoordinatorNotAvailable.Code) })
		case ctx.Err() == nil:
			// The journal has not accepted the step, and there is still time to send the request to the broker again.
			x.Post(r.try)
		default:
			// The time is up. The client gets COORDINATOR_NOT_AVAILABLE, as it would from a coordinator that can't replicate its own log in
			// time.
			x.Post(func() { r.refuse(kerr.CoordinatorNotAvailable.Code) })
		}
	})
	if !started {
		r.refuse(kerr.CoordinatorLoadInProgress.Code)
	}
}

func (r *journalledRequest) refuse(code int16) {
	if r.end != nil {
		r.done((&kmsg.EndTxnResponse{Version: r.version, ErrorCode: code, ProducerID: -1, ProducerEpoch: -1}).AppendTo(nil), nil)
		return
	}
	a := kmsg.TxnOffsetCommitResponse{Version: r.version}
	for _, t := range r.offsets.Topics {
		at := kmsg.TxnOffsetCommitResponseTopic{Topic: t.Topic, TopicID: t.TopicID}
		for _, p := range t.Partitions {
			at.Partitions = append(at.Partitions, kmsg.TxnOffsetCommitResponseTopicPartition{Partition: p.Partition, ErrorCode: code})
		}
		a.Topics = append(a.Topics, at)
	}
	r.done(a.AppendTo(nil), nil)
}
