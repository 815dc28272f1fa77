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

// Where zero_loss protects transactions, a failover learns their outcomes from the journal, a topic on the other cluster. The journal
// gets their offsets and outcomes before the client does, and the intent to end one before the coordinator gets the EndTxn (Z10). That
// happens as the request leaves for the broker, when the handlers have put the brokers' producer id into it.

// decider returns nil unless a request must be recorded.
func (s *session) decider(key int16) zeroloss.Decider {
	if key != protocol.KeyEndTxn && key != protocol.KeyTxnOffsetCommit {
		return nil
	}
	if d, ok := s.route.gate.(zeroloss.Decider); ok && d.Decides() {
		return d
	}
	return nil
}

const (
	// sendLimit is below the time after which any library times a request out by default, and sends it again.
	sendLimit = 9 * time.Second
	// recordLimit is above it. A coordinator whose follower lags lets its clients time out too, and kafkajs repeats no EndTxn.
	recordLimit = time.Minute
	// overtakenAfter is how soon a client whose connection was reset may have sent a request again, and begun its next transaction.
	// The front need not have heard of the reset.
	overtakenAfter = 100 * time.Millisecond
)

// recording takes one request to the broker and to the journal.
type recording struct {
	x       *exchange
	version int16
	body    []byte
	asked   bool // see requestEditor
	done    func(answer []byte, err error)
	due     time.Time // until when it may go to the broker
	came    time.Time
	began   int64 // when the transaction began that it was about when it came; 0 until that is known, -1 for none

	end     *kmsg.EndTxnRequest // either is nil
	offsets *kmsg.TxnOffsetCommitRequest
	step    zeroloss.Step // with what all its steps have in common
}

// record sends the exchange's own request. done gets the broker's answer, or an error after which clients try again.
func (x *exchange) record(version int16, bufs [][]byte, asked bool, done func([]byte, error)) {
	r := &recording{x: x, version: version, body: bytes.Join(bufs, nil), asked: asked, done: done}
	r.came = time.Now()
	r.due = time.Now().Add(sendLimit)
	q := kmsg.RequestForKey(x.hdr.Key)
	if err := protocol.DecodeBody(version, r.body, q); err != nil {
		x.Close(virtual.FaultBadFrame, err)
		return
	}
	switch q := q.(type) {
	case *kmsg.EndTxnRequest:
		r.end = q
		r.step = zeroloss.Step{ID: q.TransactionalID, Identity: zeroloss.Identity{Producer: q.ProducerID, Epoch: q.ProducerEpoch}}
	case *kmsg.TxnOffsetCommitRequest:
		r.offsets = q
		r.step = zeroloss.Step{ID: q.TransactionalID, Identity: zeroloss.Identity{Producer: q.ProducerID, Epoch: q.ProducerEpoch}}
	}
	r.try()
}

// forwardRecorded is Forward for a request that must be recorded.
func (x *exchange) forwardRecorded() {
	x.record(x.hdr.Version, [][]byte{x.frame[x.hdr.HeaderLen:]}, false, func(answer []byte, err error) {
		if err == nil {
			x.Reply([][]byte{answer})
		}
	})
}

// try begins by asking which partitions a transaction has. The client may know that, because it may end the transaction.
func (r *recording) try() {
	if r.end == nil {
		// A TxnOffsetCommit needs no intent. Its offsets are recorded once the broker has accepted them.
		r.send()
		return
	}

	intent := r.step
	intent.Since = r.x.decider.Position()
	intent.Intent = true
	r.ifOpen(func(partitions []partkey.Key) {
		intent.Partitions = partitions
		r.write(intent, func() {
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

// ifOpen calls then if the transaction that an EndTxn came for is open. Otherwise it sees to the answer.
func (r *recording) ifOpen(then func([]partkey.Key)) {
	q := &kmsg.DescribeTransactionsRequest{TransactionalIDs: []string{r.step.ID}}
	if _, _, ok := r.x.UpstreamVersion(q.Key()); !ok {
		r.x.Log().Warn("no transaction can end, because zero_loss.transactions needs brokers of Kafka 3.0 or later",
			"transactional_id", r.step.ID)
		r.refuse(kerr.CoordinatorLoadInProgress.Code)
		return
	}
	virtual.Ask(r.x, q, func(a *kmsg.DescribeTransactionsResponse) {
		if len(a.TransactionStates) != 1 {
			r.refuse(kerr.CoordinatorLoadInProgress.Code)
			return
		}
		switch t := a.TransactionStates[0]; {
		case t.ErrorCode != 0 && t.ErrorCode != kerr.TransactionalIDNotFound.Code:
			r.refuse(t.ErrorCode)
		case t.State != "Ongoing" || t.ProducerID != r.step.Producer || t.ProducerEpoch != r.step.Epoch:
			// This producer has no open transaction, so the coordinator refuses the EndTxn or repeats an earlier response.
			r.began = cmp.Or(r.began, -1)
			r.send()
		case !r.isAbout(t.StartTimestamp):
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

func (r *recording) mayBeOvertaken() bool { return time.Since(r.came) > overtakenAfter }

func (r *recording) late() bool { return time.Now().After(r.due) }

// isAbout reports whether an EndTxn was meant for the open transaction that began at a time. If so, it is not late.
func (r *recording) isAbout(began int64) bool {
	if r.began == 0 && !r.late() {
		r.began = began
	}
	if r.began != began {
		return false
	}
	r.due = time.Now().Add(sendLimit)
	return true
}

// send lets nothing go that is late. Without KIP-890, it could become part of the client's next transaction.
func (r *recording) send() {
	if r.late() {
		r.refuse(kerr.CoordinatorNotAvailable.Code)
		return
	}
	step := r.step
	step.Since = r.x.decider.Position()
	r.x.askFrame(r.x.hdr.Key, r.version, [][]byte{slices.Clone(r.body)}, r.asked, func(answer []byte, err error) {
		if err == nil {
			err = r.learn(&step, answer)
			if err != nil {
				r.x.Close(virtual.FaultProtocolError, err)
				err = virtual.ErrExchangeOver
			}
		}

		// If the broker has neither ended the transaction nor accepted an offset, a failover has nothing to preserve. The client then
		// need not wait for the journal.
		nothingAccepted := step.Outcome == zeroloss.Undecided && len(step.Offsets) == 0
		if err != nil || nothingAccepted {
			r.done(answer, err)
			return
		}
		r.write(step, func() { r.done(answer, nil) })
	})
}

// learn adds to a step what the broker has accepted.
func (r *recording) learn(step *zeroloss.Step, answer []byte) error {
	a := kmsg.ResponseForKey(r.x.hdr.Key)
	if err := protocol.DecodeBody(r.version, answer, a); err != nil {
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
		step.Offsets = accepted(r.offsets, a)
	}
	return nil
}

// accepted returns the last offset of each partition that the answer does not refuse.
func accepted(q *kmsg.TxnOffsetCommitRequest, a *kmsg.TxnOffsetCommitResponse) (offsets []zeroloss.Offset) {
	type place struct {
		topic     string
		id        [16]byte
		partition int32
	}
	done := map[place]bool{}
	for _, t := range a.Topics {
		for _, p := range t.Partitions {
			done[place{t.Topic, t.TopicID, p.Partition}] = p.ErrorCode != 0
		}
	}
	for _, t := range slices.Backward(q.Topics) {
		for _, p := range slices.Backward(t.Partitions) {
			if at := (place{t.Topic, t.TopicID, p.Partition}); !done[at] {
				o := zeroloss.Offset{Group: q.Group, Topic: t.Topic, TopicID: t.TopicID, Partition: p.Partition, Offset: p.Offset}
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

// write calls then on the event loop once a step counts. If it doesn't, the broker is asked again while there is time.
func (r *recording) write(step zeroloss.Step, then func()) {
	x, d := r.x, r.x.decider
	started := x.s.p.background(func(ctx context.Context) {
		ctx, cancel := context.WithDeadline(ctx, r.came.Add(recordLimit))
		defer cancel()
		switch {
		case d.Record(ctx, step):
			x.Post(then)
		case r.offsets != nil && r.mayBeOvertaken() && d.WentOn(step):
			// The producer has begun to end its transaction. Sent again, the offsets could become part of its next one (Z12).
			x.Post(func() { r.refuse(kerr.CoordinatorNotAvailable.Code) })
		case ctx.Err() == nil:
			// The step does not count, and there is still time to ask the broker again.
			x.Post(r.try)
		default:
			x.Post(func() { r.refuse(kerr.CoordinatorNotAvailable.Code) }) // as a coordinator whose follower lags
		}
	})
	if !started {
		r.refuse(kerr.CoordinatorLoadInProgress.Code)
	}
}

func (r *recording) refuse(code int16) {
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
