package held

import (
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/clients/moved"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/timing"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/overdue"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// These are the messages for the only two errors that a held or refused write gets. A leader returns the same errors when a follower lags
// (Z16). Errors are risky: afterwards, some client libraries reuse the batch's sequence numbers for other records, which the broker
// mistakes for duplicates. To add no risk, a front never returns an error sooner than a broker would.
const (
	notCopiedMessage   = "zero_loss: the other cluster does not have these records yet; lockstep status says why"
	copyStalledMessage = "zero_loss: the partition's copy on the other cluster stands still; lockstep status says why"
)

// walkProduce calls f for each acknowledged partition of a Produce response, to check whether the destination has the batch. If not, it
// sets the error REQUEST_TIMED_OUT in r, which the client gets only if the wait runs out. It is enough to check a batch's first offset,
// because the mirror copies whole batches.
func (a *Response) walkProduce(r *kmsg.ProduceResponse, f needVisitor) {
	number := 0
	for _, t := range r.Topics {
		for i := range t.Partitions {
			p := &t.Partitions[i]
			n := zeroloss.Need{Key: partkey.Of(t.Topic, p.Partition), ID: t.TopicID, Safe: p.BaseOffset + 1, End: p.BaseOffset}
			number++
			duplicate := p.ErrorCode == kerr.DuplicateSequenceNumber.Code
			withoutOffset := p.ErrorCode == 0 && p.BaseOffset < 0
			if duplicate || withoutOffset {
				// Clients treat both cases as a success, but the response doesn't contain the records' offset. Setting Blind makes the
				// response wait until the copy has reached the source's current end instead.
				n.Safe = 0
				n.End = -1
				n.Blind = true
			} else if p.ErrorCode != 0 {
				a.failed = true
				a.refused = a.refused || p.ErrorCode == kerr.NotEnoughReplicas.Code
				continue
			}
			if f(number, n) != nil {
				fail(p, kerr.RequestTimedOut, notCopiedMessage)
			}
		}
	}
}

func fail(p *kmsg.ProduceResponseTopicPartition, err *kerr.Error, message string) {
	p.ErrorCode = err.Code
	p.ErrorMessage = &message
	p.ErrorRecords = nil
	p.BaseOffset = -1
	p.LogAppendTime = -1
}

// Refuse removes a Produce request's records for partitions whose copy makes no progress, so that retries don't pile up in the source's
// log. It returns the new request body and a function that edits the response, or nil for both if no partition is refused.
//
// The partitions stay in the request, so that the broker still rejects a client that may not write to them. Otherwise the broker complains
// about the missing records, and the returned function turns that error into NOT_ENOUGH_REPLICAS.
//
// Two kinds of writes are held instead of being refused. The first is the retry of a batch that the broker has already appended, and will
// drop as a duplicate. Some client libraries retry only a few times, so refusals would soon make them report the appended batch as failed.
// The second is a transactional write, which can't wait for ever because its transaction times out.
func Refuse(g zeroloss.ReleasePolicy, version int16, body []byte) ([]byte, moved.Edit) {
	q := kmsg.NewPtrProduceRequest()
	switch {
	case protocol.DecodeBody(version, body, q) != nil:
		return nil, nil // The broker will refuse a request that can't be decoded.
	case q.Acks == 0:
		return nil, nil // A write with acks=0 is never refused, just as a broker accepts it while followers lag.
	case q.TransactionID != nil:
		return nil, nil // Transactional writes are held instead of being refused.
	}

	type place struct {
		partkey.Key
		id [16]byte
	}
	refused := map[place]bool{}
	for _, t := range q.Topics {
		for i, p := range t.Partitions {
			at := place{partkey.Of(t.Topic, p.Partition), t.TopicID}
			stalled := g.Lag(&zeroloss.Need{Key: at.Key, ID: at.id}) >= timing.RefuseWritesLag
			// A partition is stalled if its copy has made no progress for timing.RefuseWritesLag. It then accepts only the retry of a batch
			// that the broker has already appended. A request may list a partition twice. If the first batch is refused, the second must be
			// removed too, because the client gets an error for both.
			if refused[at] || (stalled && !alreadyAppended(g, hashOf(version, t.Topic, t.TopicID), p)) {
				t.Partitions[i].Records = []byte{}
				refused[at] = true
			}
		}
	}
	if len(refused) == 0 {
		return nil, nil
	}

	return q.AppendTo(nil), func(body []byte) ([]byte, error) {
		a := kmsg.NewPtrProduceResponse()
		if err := protocol.DecodeBody(version, body, a); err != nil {
			return nil, err
		}
		for _, t := range a.Topics {
			for i, p := range t.Partitions {
				switch p.ErrorCode {
				case 0, kerr.InvalidRecord.Code, kerr.CorruptMessage.Code:
					if refused[place{partkey.Of(t.Topic, p.Partition), t.TopicID}] {
						fail(&t.Partitions[i], kerr.NotEnoughReplicas, copyStalledMessage)
					}
				}
			}
		}
		return a.AppendTo(nil), nil
	}
}

// alreadyAppended reports whether the broker is known to have appended a batch with the same producer and sequence number as p's records.
func alreadyAppended(g zeroloss.ReleasePolicy, topic ledger.TopicHash, p kmsg.ProduceRequestTopicPartition) bool {
	b, _, err := protocol.NextBatch(p.Records)
	return err == nil && g.Overdue().Has(overdue.Stream{
		Producer:  b.ProducerID(),
		Topic:     uint64(topic),
		Partition: p.Partition,
	}, b.ProducerEpoch(), b.BaseSequence())
}
