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

// A write gets the two errors that a leader has for a follower that lags, and no other (Z16). After any error, some libraries give
// a batch's sequence numbers to other records, which the broker then takes for duplicates. So none may come sooner than a broker's.
const (
	notCopied   = "zero_loss: the other cluster does not have these records yet; lockstep status says why"
	standsStill = "zero_loss: the partition's copy on the other cluster stands still; lockstep status says why"
)

// produce waits for a batch's first offset, because batches are mirrored whole.
func (a *Answer) produce(r *kmsg.ProduceResponse, f visit) {
	number := 0
	for _, t := range r.Topics {
		for i := range t.Partitions {
			p := &t.Partitions[i]
			n := zeroloss.Need{Key: partkey.Of(t.Topic, p.Partition), ID: t.TopicID, Safe: p.BaseOffset + 1, End: p.BaseOffset}
			number++
			duplicate := p.ErrorCode == kerr.DuplicateSequenceNumber.Code
			withoutOffset := p.ErrorCode == 0 && p.BaseOffset < 0
			if duplicate || withoutOffset {
				// Clients take both for a success, but the response doesn't say at which offset the records are. Blind makes it wait until
				// the copy has reached the source's present end, instead of a certain offset.
				n.Safe = 0
				n.End = -1
				n.Blind = true
			} else if p.ErrorCode != 0 {
				a.failed = true
				a.refused = a.refused || p.ErrorCode == kerr.NotEnoughReplicas.Code
				continue
			}
			if f(number, n) != nil {
				fail(p, kerr.RequestTimedOut, notCopied)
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

// Refuse takes the records out of a Produce whose partitions stand still, so that retries don't pile up. It returns the new body
// and the change to its answer, or nil if there are none. The partitions stay in the request, so that the broker still refuses
// a client that may not write them. To any other it says that the records are missing, and appends nothing.
//
// Refusals use up a library's few retries within seconds, after which it takes an appended batch for failed. So the retry of such
// a batch waits again, and the broker drops it. A transaction's writes wait too, because its timeout ends them.
func Refuse(g zeroloss.Gate, version int16, body []byte) ([]byte, moved.Edit) {
	q := kmsg.NewPtrProduceRequest()
	switch {
	case protocol.DecodeBody(version, body, q) != nil:
		return nil, nil // A request that can't be read is the broker's to refuse.
	case q.Acks == 0:
		return nil, nil // A broker needs no follower for acks=0.
	case q.TransactionID != nil:
		return nil, nil // A transaction's writes wait instead.
	}

	type place struct {
		partkey.Key
		id [16]byte
	}
	refused := map[place]bool{}
	for _, t := range q.Topics {
		for i, p := range t.Partitions {
			at := place{partkey.Of(t.Topic, p.Partition), t.TopicID}
			stands := g.Lag(&zeroloss.Need{Key: at.Key, ID: at.id}) >= timing.StandsAfter
			// A partition stands still if its copy has made no progress for StandsAfter. It then takes only the retry of a batch that the
			// broker has already appended. If the request names a refused partition a second time, those records are taken out too, because
			// the client gets an error for the partition.
			if refused[at] || (stands && !appended(g, hashOf(version, t.Topic, t.TopicID), p)) {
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
						fail(&t.Partitions[i], kerr.NotEnoughReplicas, standsStill)
					}
				}
			}
		}
		return a.AppendTo(nil), nil
	}
}

// appended reports whether the broker has a batch under the sequence number of a partition's records.
func appended(g zeroloss.Gate, topic ledger.TopicHash, p kmsg.ProduceRequestTopicPartition) bool {
	b, _, err := protocol.NextBatch(p.Records)
	return err == nil && g.Overdue().Has(overdue.Stream{
		Producer:  b.ProducerID(),
		Topic:     uint64(topic),
		Partition: p.Partition,
	}, b.ProducerEpoch(), b.BaseSequence())
}
