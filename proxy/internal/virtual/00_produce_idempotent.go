package virtual

import (
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/producers"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// idempotentBatch returns the partition's batch if its producer has an id and no transaction, or else nil. Only such a batch is checked
// for being a retry of one that the source had written. Brokers refuse more than one batch for a partition.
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

// admit answers a batch that the source had written with the offset that it has
// (W3). Any other batch gets an id that meets no other producer's (M24).
func (f *produce) admit(s *stoppedPart) {
	b := s.idempotentBatch()
	if b == nil || f.h.moves == nil {
		return
	}
	stop := f.h.moves.FailoverProducers(s.log.Record)
	if stop == nil {
		return
	}
	if v, ok := f.mirrored(s, stop, b); ok {
		s.p.Acknowledge(v)
		f.x.Log().Debug("a batch that the source had written was sent again",
			"topic", s.key.Topic, "partition", s.key.Partition, "offset", v)
		return
	}
	if !f.inOrder(s) {
		s.code = retryLater
		s.p.Refuse(s.code, SendOldestFirst)
	} else if id := f.idHere(s, stop, b); id != b.ProducerID() {
		b.SetProducerID(id)
	}
}

// mirrored reports whether a batch is the retry of one that was mirrored, and returns its offset v. The proxy then acknowledges it
// without writing it twice. stop lists each producer's last mirrored batches at the failover. It lacks earlier ones if the instance
// that mirrored them was killed.
func (f *produce) mirrored(s *stoppedPart, stop *producers.Stop, b protocol.Batch) (v int64, ok bool) {
	v, ok = stop.Written(b)
	switch {
	case !ok:
		return v, false // The batch is not on that list, so it must be written.
	case f.q.Acks == 0:
		return v, false // The producer gets no response, and so sends no batch again.
	case !stillMirrored(s.log.Log, v+int64(b.LastOffsetDelta())):
		return v, false // The destination has lost the batch since the failover, so it must be written again (H4).
	case stop.Whole(b):
		return v, true // The list has every batch that the producer may send again.
	}
	// If the producer has just retried an earlier batch that the list lacks, that one is written again. This one must then be written
	// too, or the broker would refuse the gap in the sequence numbers for good.
	return v, !f.h.order.Follows(f.arrivalOf(s, stop, b), b)
}

func (f *produce) arrivalOf(s *stoppedPart, stop *producers.Stop, b protocol.Batch) producers.Arrival {
	return producers.Arrival{Topic: s.log.Topic, Partition: s.key.Partition, ID: f.idHere(s, stop, b)}
}

// SendOldestFirst is the message for a batch that [producers.Order] refuses.
const SendOldestFirst = "the producer has moved to this cluster: it must send its oldest unanswered batch first"

func (f *produce) idHere(s *stoppedPart, stop *producers.Stop, b protocol.Batch) int64 {
	if f.h.clientsOf(s.log).OnThisCluster {
		return stop.Visitor(b.ProducerID())
	}
	return stop.IDFor(b.ProducerID())
}

// inOrder reports whether a batch can't have overtaken another one unnoticed by the broker (W17). If it returns false,
// the batch must be refused with a retriable error.
func (f *produce) inOrder(s *stoppedPart) bool {
	b := s.idempotentBatch()
	if b == nil || f.h.moves == nil || f.q.Acks == 0 {
		return true
	}
	stop := f.h.moves.FailoverProducers(s.log.Record)
	now := f.h.now()
	if stop == nil || now.Sub(stop.At) >= producers.Retention {
		return true
	}
	who := f.arrivalOf(s, stop, b)
	if _, ok := f.mirrored(s, stop, b); ok || who.ID == b.ProducerID() { // in the latter case it has never been elsewhere
		return true
	}
	s.arrival = who
	return f.h.order.Admits(s.arrival, b, stop.Next(b), now)
}

// stillMirrored reports whether an offset lies in a mirrored span. A destination that
// loses records after the stop begins a native span below them (H4).
func stillMirrored(l *epoch.Log, v int64) bool {
	for i := len(l.Spans) - 1; i >= 0; i-- {
		if l.Spans[i].VStart <= v {
			return l.Spans[i].Kind == epoch.Mirrored
		}
	}
	return false
}

// writeAgain writes a batch under another producer id, after the broker took it for a duplicate of one that was cut
// (H8). No error code would serve, because the codes that make Java resend are fatal to librdkafka. The producer's next
// sequence follows the one that was cut, so the broker accepts it under the producer's own id.
func (f *produce) writeAgain(s *stoppedPart, b protocol.Batch, a *kmsg.ProduceResponseTopicPartition, done func()) {
	b.SetProducerID(producers.Again(b.ProducerID(), s.log.Log.LastGen))
	q := &kmsg.ProduceRequest{Version: f.q.Version, Acks: f.q.Acks, TimeoutMillis: f.q.TimeoutMillis, Topics: []kmsg.ProduceRequestTopic{{
		Topic: s.key.Topic, TopicID: s.id, Partitions: []kmsg.ProduceRequestTopicPartition{{Partition: s.key.Partition, Records: b}},
	}}}
	ask(f.x, q, func(r *kmsg.ProduceResponse) {
		if len(r.Topics) != 1 || len(r.Topics[0].Partitions) != 1 {
			f.failed(fmt.Errorf("it is not about topic %s partition %d alone", s.key.Topic, s.key.Partition))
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
			mapFailed(a, got.ErrorCode)
		default:
			// After a retriable error the batches behind this one would overtake it.
			f.x.Close(FaultViewStale, fmt.Errorf("topic %s partition %d changed while a batch was written again (error code %d)",
				s.key.Topic, s.key.Partition, got.ErrorCode))
			return
		}
		done()
	})
}
