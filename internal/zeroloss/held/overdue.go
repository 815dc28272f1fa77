package held

import (
	"hash/crc32"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/clients/moved"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/overdue"
	"github.com/lockstep-kafka/lockstep/protocol"
)

const reused = "zero_loss: an earlier write under this sequence number was appended, although its answer was late or an error; " +
	"these records were not, so send them with a new producer"

// Header is that of a partition's batch in a Produce. Brokers take only one batch for each partition.
type Header struct {
	Topic     ledger.TopicHash // of the name or id
	Partition int32
	Owner     overdue.Owner
	Bytes     [protocol.BatchHeaderSize]byte
}

// Batch returns the header as a batch, of which only the header's fields may be read.
func (h *Header) Batch() protocol.Batch { return h.Bytes[:] }

// Overdue notes the appended batches of a Produce, because its client may give up on the answer. kafkajs then turns back the
// sequences of all partitions in the request, so those count too that need not wait.
func (a *Answer) Overdue(body []byte) {
	if a.overdue || len(a.Headers) == 0 {
		return
	}
	a.overdue = true
	if r := kmsg.NewPtrProduceResponse(); protocol.DecodeBody(a.Version, body, r) == nil { // Read has reported the error
		a.eachAcknowledged(r, func(_ *kmsg.ProduceResponseTopicPartition, b overdue.Batch) { a.Gate.Overdue().Add(b) })
	}
}

// settle runs before a Produce's response is checked for the last time. A batch is overdue if the broker has appended it, but its producer
// may take it for failed, because the response was late or an error. settle reports whether a batch of this request has the sequence number
// of an overdue one. The broker may then have dropped other records as a duplicate.
func (a *Answer) settle(body []byte) (again bool) {
	if len(a.Headers) == 0 {
		return false
	}
	table := a.Gate.Overdue()
	again = !table.Empty() && slices.ContainsFunc(a.Headers, func(h Header) bool {
		return table.Has(streamOf(&h), h.Batch().ProducerEpoch(), h.Batch().BaseSequence())
	})
	if again || a.refused || len(a.unmet) > 0 {
		// The client may get an error: for a reused sequence number (again), for a write that was refused because the copy stands still
		// (refused), or for records that are not copied in time (unmet). It may then reuse the sequence numbers of all batches in the
		// request, so all count as overdue (Z16).
		a.Overdue(body)
	}

	for i := 0; i < len(a.Headers); i++ {
		if a.overdue || a.failed {
			break // Passed forgets a producer's earlier overdue batches. After a late or failed response, it may still reuse their numbers.
		}
		if table.Empty() {
			break // No overdue batch is left to forget.
		}
		h := &a.Headers[i]
		table.Passed(streamOf(h), h.Owner, h.Batch().ProducerEpoch(), h.Batch().BaseSequence())
	}
	return again
}

// failDropped gives a batch that the broker has mistaken for a duplicate the error which it has for one with another count of records.
func (a *Answer) failDropped(r *kmsg.ProduceResponse) {
	a.eachAcknowledged(r, func(p *kmsg.ProduceResponseTopicPartition, b overdue.Batch) {
		if a.Gate.Overdue().Dropped(b) {
			fail(p, kerr.OutOfOrderSequenceNumber, reused)
		}
	})
}

func (a *Answer) eachAcknowledged(r *kmsg.ProduceResponse, f func(*kmsg.ProduceResponseTopicPartition, overdue.Batch)) {
	type place struct {
		topic     ledger.TopicHash
		partition int32
	}
	sent := make(map[place]*Header, len(a.Headers))
	for i, h := range a.Headers {
		sent[place{h.Topic, h.Partition}] = &a.Headers[i]
	}
	for _, t := range r.Topics {
		topic := hashOf(a.Version, t.Topic, t.TopicID)
		for i, p := range t.Partitions {
			if h := sent[place{topic, p.Partition}]; h != nil && (p.ErrorCode == 0 || p.ErrorCode == kerr.DuplicateSequenceNumber.Code) {
				b := h.Batch()
				f(&t.Partitions[i], overdue.Batch{
					Stream:   streamOf(h),
					Owner:    h.Owner,
					Epoch:    b.ProducerEpoch(),
					Sequence: b.BaseSequence(),
					Offset:   p.BaseOffset,
					Sum:      sumOf(b),
				})
			}
		}
	}
}

func streamOf(h *Header) overdue.Stream {
	return overdue.Stream{Producer: h.Batch().ProducerID(), Topic: uint64(h.Topic), Partition: h.Partition}
}

func hashOf(version int16, name string, id [16]byte) ledger.TopicHash {
	const withTopicIDs = 13
	if version >= withTopicIDs {
		return ledger.HashTopic(id[:])
	}
	return ledger.HashTopic([]byte(name))
}

// sumOf returns the size and a checksum of the records behind a header. The batch's own CRC, which the broker has verified, also
// covers the header's times, and kafkajs sets those anew for each retry. But a CRC is linear, so that of the same header before
// zeros takes the header out. Thus no record has to be read, decompressed or kept.
func sumOf(header protocol.Batch) uint64 {
	const checkedFrom = 21
	table := crc32.MakeTable(crc32.Castagnoli)
	size := max(header.Size()-len(header), 0)
	sum := crc32.Checksum(header[checkedFrom:], table)
	zeros := make([]byte, min(size, 8<<10))
	for left := size; left > 0; left -= len(zeros) {
		sum = crc32.Update(sum, table, zeros[:min(left, len(zeros))])
	}
	return uint64(size)<<32 | uint64(sum^header.CRC())
}

// Ending returns what tells a gate that an EndTxn has succeeded. It changes no answer. Without KIP-890, the next transaction
// has the same epoch, and the broker would take its first batch for a duplicate of an aborted one.
func Ending(g zeroloss.Gate, version int16, body []byte) moved.Edit {
	q := kmsg.NewPtrEndTxnRequest()
	came := time.Now()
	if protocol.DecodeBody(version, body, q) != nil { // the broker refuses it
		return nil
	}
	return func(body []byte) ([]byte, error) {
		a := kmsg.NewPtrEndTxnResponse()
		err := protocol.DecodeBody(version, body, a)
		if err == nil && a.ErrorCode == 0 {
			g.Overdue().End(overdue.Anonymous.With([]byte(q.TransactionalID)), q.ProducerID, q.ProducerEpoch, came)
		}
		return body, err
	}
}
