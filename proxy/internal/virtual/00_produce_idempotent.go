package virtual

import (
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/producers"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// idempotentBatch returns the partition's batch if its producer is idempotent and has no transaction, and otherwise nil. After a failover,
// such a batch may be the retry of a batch that was already mirrored. The result is also nil if the partition has several batches, because
// the broker refuses those anyway.
func (s *stoppedPart) idempotentBatch() protocol.Batch {
	b, rest, err := protocol.NextBatch(s.p.Records)
	switch {
	case err != nil || len(rest) > 0:
		return nil // The records are not exactly one readable batch.
	case b.ProducerID() < 0 || b.IsTransactional():
		return nil // The producer is not idempotent, or has a transaction.
	}
	return b
}

// admit prepares an idempotent producer's batch for writing to a failed-over partition. The batch may be the retry of a batch that the
// source accepted and that was mirrored. admit then acknowledges it with its existing offset (W3). Otherwise admit may change the batch's
// producer id, because both clusters can have issued the same id to different producers (M24).
func (f *produce) admit(s *stoppedPart) {
	b := s.idempotentBatch()
	if b == nil || f.h.moves == nil {
		return
	}
	failover := f.h.moves.FailoverProducers(s.log.Record)
	if failover == nil {
		return
	}
	if v, ok := f.alreadyMirrored(s, failover, b); ok {
		s.p.Acknowledge(v)
		f.x.Log().Debug("a batch that the source had written was sent again",
			"topic", s.key.Topic, "partition", s.key.Partition, "offset", v)
		return
	}
	if !f.checkOrder(s) {
		s.code = retryLater
		s.p.Refuse(s.code, SendOldestFirst)
	} else if id := f.localProducerID(s, failover, b); id != b.ProducerID() {
		b.SetProducerID(id)
	}
}

// alreadyMirrored reports whether b is a producer's retry of a batch that was already mirrored, and returns that batch's offset v. The
// proxy then acknowledges b without writing it twice. The parameter failover lists each producer's last mirrored batches. That list may be
// missing earlier batches if the mirroring instance was killed.
func (f *produce) alreadyMirrored(s *stoppedPart, failover *producers.FailoverState, b protocol.Batch) (v int64, ok bool) {
	v, ok = failover.MirroredOffset(b)
	switch {
	case !ok:
		return v, false // The batch is not among the producer's last mirrored batches, so it must be written.
	case f.q.Acks == 0:
		return v, false // The producer gets no response, and so never retries a batch.
	case !stillMirrored(s.log.Log, v+int64(b.LastOffsetDelta())):
		return v, false // The destination has lost the batch since the failover, so it must be written again (H4).
	case failover.CoversAllRetries(b):
		return v, true // The list of mirrored batches has every batch that the producer may retry.
	}
	// The list of mirrored batches is incomplete. If the producer has just retried an earlier batch that is not listed, the proxy has
	// written that batch again. Then b must be written too, or the broker would find a gap in the sequence numbers and refuse all later
	// batches.
	return v, !f.h.order.SawEarlierBatch(f.partitionProducer(s, failover, b), b)
}

func (f *produce) partitionProducer(s *stoppedPart, failover *producers.FailoverState, b protocol.Batch) producers.PartitionProducer {
	return producers.PartitionProducer{Topic: s.log.Topic, Partition: s.key.Partition, ID: f.localProducerID(s, failover, b)}
}

// SendOldestFirst is the message for a batch that [producers.OrderGuard] refuses.
const SendOldestFirst = "the producer has moved to this cluster: it must send its oldest unanswered batch first"

func (f *produce) localProducerID(s *stoppedPart, failover *producers.FailoverState, b protocol.Batch) int64 {
	if f.h.clientsOf(s.log).OnThisCluster {
		return failover.MovedID(b.ProducerID())
	}
	return failover.IDFor(b.ProducerID())
}

// checkOrder returns false if the batch may have overtaken an earlier batch of its producer in a way that the broker can't detect (W17).
// The caller must then refuse the batch with a retriable error.
func (f *produce) checkOrder(s *stoppedPart) bool {
	b := s.idempotentBatch()
	if b == nil || f.h.moves == nil || f.q.Acks == 0 {
		return true
	}
	failover := f.h.moves.FailoverProducers(s.log.Record)
	now := f.h.now()
	if failover == nil || now.Sub(failover.At) >= producers.Retention {
		return true
	}
	who := f.partitionProducer(s, failover, b)
	if _, ok := f.alreadyMirrored(s, failover, b); ok || who.ID == b.ProducerID() {
		// The order needs no check in two cases. The batch is already mirrored, and won't be written. Or the producer has never used the
		// other cluster: the proxy changes the id of each producer that has, and this id is unchanged.
		return true
	}
	s.movedProducer = who
	return f.h.order.Admit(s.movedProducer, b, failover.IsNextBatch(b), now)
}

// stillMirrored reports whether the record at client-visible offset v is still a mirrored record. The result turns false if the destination
// loses that record after the failover, because clients' new writes then reuse its offset (H4).
func stillMirrored(l *epoch.Log, v int64) bool {
	for i := len(l.Spans) - 1; i >= 0; i-- {
		if l.Spans[i].VStart <= v {
			return l.Spans[i].Kind == epoch.Mirrored
		}
	}
	return false
}

// writeAgain writes a batch a second time, under another producer id. The first time, the broker dropped the batch as a duplicate of a
// batch that Lockstep has hidden (H8).
//
// Returning an error would not work, because the codes that make the Java client resend are fatal to librdkafka. Later batches keep the
// producer's own id. The broker accepts them, because their sequence numbers follow those of the hidden batch.
func (f *produce) writeAgain(s *stoppedPart, b protocol.Batch, a *kmsg.ProduceResponseTopicPartition, done func()) {
	b.SetProducerID(producers.RewriteID(b.ProducerID(), s.log.Log.LastGen))
	q := &kmsg.ProduceRequest{Version: f.q.Version, Acks: f.q.Acks, TimeoutMillis: f.q.TimeoutMillis, Topics: []kmsg.ProduceRequestTopic{{
		Topic: s.key.Topic, TopicID: s.id, Partitions: []kmsg.ProduceRequestTopicPartition{{Partition: s.key.Partition, Records: b}},
	}}}
	sendRequest(f.x, q, func(r *kmsg.ProduceResponse) {
		if len(r.Topics) != 1 || len(r.Topics[0].Partitions) != 1 {
			f.closeOnError(fmt.Errorf("it is not about topic %s partition %d alone", s.key.Topic, s.key.Partition))
			return
		}
		got := r.Topics[0].Partitions[0]
		v, shown := int64(-1), false
		if p := f.h.snapshot(s.key, s.id); p != nil && got.ErrorCode == 0 {
			if o := nativeSpan(p.Log); o != nil && got.BaseOffset >= o.PStart {
				v, shown = nativeOffset(p, got.BaseOffset)
			}
		}
		switch {
		case shown:
			a.BaseOffset = v
			a.LogAppendTime = got.LogAppendTime
		case got.ErrorCode != 0 && !kerr.IsRetriable(kerr.ErrorForCode(got.ErrorCode)):
			setProduceError(a, got.ErrorCode)
		default:
			// The connection is closed because, after a retriable error, the producer's later batches would overtake this batch.
			f.x.Close(FaultViewStale, fmt.Errorf("topic %s partition %d changed while a batch was written again (error code %d)",
				s.key.Topic, s.key.Partition, got.ErrorCode))
			return
		}
		done()
	})
}
