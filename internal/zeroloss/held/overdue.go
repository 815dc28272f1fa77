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

const sequenceReusedMessage = "zero_loss: an earlier write under this sequence number was appended, although its answer was late or an error; " +
	"these records were not, so send them with a new producer"

// BatchHeader is the header of one idempotent batch in a Produce request, with its topic and partition. A front keeps it while the response
// is held, to detect a producer that reuses a sequence number. One header for each partition is enough, because brokers accept only one
// batch per partition in a request.
type BatchHeader struct {
	Topic     ledger.TopicHash // a hash of the topic's name or id
	Partition int32
	Owner     overdue.TxnIDHash
	Bytes     [protocol.BatchHeaderSize]byte
}

// Batch returns the header as a batch, of which only the header's fields may be read.
func (h *BatchHeader) Batch() protocol.Batch { return h.Bytes[:] }

// MarkOverdue remembers the batches that the broker has appended for a Produce request whose response is held for long or fails. The client
// may give up, and reuse the sequence numbers for other records, which the front must detect. kafkajs resets the sequence numbers of all
// partitions in the request. So MarkOverdue remembers all of the request's batches, even those of partitions that are not held.
func (a *Response) MarkOverdue(body []byte) {
	if a.markedOverdue || len(a.Headers) == 0 {
		return
	}
	a.markedOverdue = true
	if r := kmsg.NewPtrProduceResponse(); protocol.DecodeBody(a.Version, body, r) == nil {
		// Read has already reported any decoding error.
		a.eachAcknowledged(r, func(_ *kmsg.ProduceResponseTopicPartition, b overdue.Batch) { a.Policy.Overdue().Add(b) })
	}
}

// updateOverdue updates the table of overdue batches just before a Produce response is sent. A batch is overdue if the broker has appended
// it, but its producer may believe that it has failed, because the response was late or an error.
//
// updateOverdue reports whether a batch of this request has the sequence number of an overdue batch. The broker treats such a batch as a
// duplicate and doesn't append it, even if its records are different.
func (a *Response) updateOverdue(body []byte) (reused bool) {
	if len(a.Headers) == 0 {
		return false
	}
	table := a.Policy.Overdue()
	reused = !table.Empty() && slices.ContainsFunc(a.Headers, func(h BatchHeader) bool {
		return table.Has(streamOf(&h), h.Batch().ProducerEpoch(), h.Batch().BaseSequence())
	})
	if reused || a.refused || len(a.unmet) > 0 {
		// The client may get an error: for a reused sequence number, for a write that was refused because the copy makes no progress, or
		// for records that are not copied in time. The client may then reuse the sequence numbers of all batches in the request, so all of
		// them count as overdue (Z16).
		a.MarkOverdue(body)
	}

	for i := 0; i < len(a.Headers); i++ {
		if a.markedOverdue || a.failed {
			// This response is late or has an error, so the producer may still reuse the sequence numbers of its earlier batches. Don't
			// call table.Passed, which makes the table forget those batches.
			break
		}
		if table.Empty() {
			break // No overdue batch is left to forget.
		}
		h := &a.Headers[i]
		table.Passed(streamOf(h), h.Owner, h.Batch().ProducerEpoch(), h.Batch().BaseSequence())
	}
	return reused
}

// failDropped finds batches that reuse the sequence number of an earlier write for different records. The broker acknowledges such a batch
// as a duplicate, without appending it. failDropped replaces the acknowledgement with OUT_OF_ORDER_SEQUENCE_NUMBER. That is the broker's
// own error for a reused sequence number with a different number of records.
func (a *Response) failDropped(r *kmsg.ProduceResponse) {
	a.eachAcknowledged(r, func(p *kmsg.ProduceResponseTopicPartition, b overdue.Batch) {
		if a.Policy.Overdue().Dropped(b) {
			fail(p, kerr.OutOfOrderSequenceNumber, sequenceReusedMessage)
		}
	})
}

func (a *Response) eachAcknowledged(r *kmsg.ProduceResponse, f func(*kmsg.ProduceResponseTopicPartition, overdue.Batch)) {
	type place struct {
		topic     ledger.TopicHash
		partition int32
	}
	sent := make(map[place]*BatchHeader, len(a.Headers))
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

func streamOf(h *BatchHeader) overdue.Stream {
	return overdue.Stream{Producer: h.Batch().ProducerID(), Topic: uint64(h.Topic), Partition: h.Partition}
}

func hashOf(version int16, name string, id [16]byte) ledger.TopicHash {
	const withTopicIDs = 13
	if version >= withTopicIDs {
		return ledger.HashTopic(id[:])
	}
	return ledger.HashTopic([]byte(name))
}

// sumOf returns the size and a checksum of a batch's records, computed from the header alone. So no record has to be read, decompressed or
// kept.
//
// The batch's own CRC, which the broker has verified, is not usable as it is: it includes the header's timestamps, which kafkajs changes
// with each retry. But a CRC is linear. So an XOR with the CRC of the same header followed by zeros removes the header's part.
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

// ObserveEndTxn returns a hook for the response to an EndTxn request. The front remembers batches whose acknowledgements were late, to
// detect reused sequence numbers. If the EndTxn has succeeded, the hook marks the transaction's remembered batches as ended. It doesn't
// change the response.
//
// Without KIP-890, the next transaction has the same producer epoch, so the broker could drop its first batch as a duplicate of an aborted
// one. The mark lets the front detect this, even if both batches have the same records.
func ObserveEndTxn(g zeroloss.ReleasePolicy, version int16, body []byte) moved.Edit {
	q := kmsg.NewPtrEndTxnRequest()
	arrivedAt := time.Now()
	if protocol.DecodeBody(version, body, q) != nil { // The broker will refuse this request.
		return nil
	}
	return func(body []byte) ([]byte, error) {
		a := kmsg.NewPtrEndTxnResponse()
		err := protocol.DecodeBody(version, body, a)
		if err == nil && a.ErrorCode == 0 {
			g.Overdue().End(overdue.Anonymous.With([]byte(q.TransactionalID)), q.ProducerID, q.ProducerEpoch, arrivedAt)
		}
		return body, err
	}
}
