package switched

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"math"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/producers/txnnote"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/virtual"
)

func (q *txnRequest) identity() txnnote.Identity {
	return txnnote.Identity{ID: q.ProducerID, Epoch: q.Epoch}
}

// rewriteIdentity replaces the producer id and epoch of the request in place. If the function lower is not nil, its result is subtracted
// from each batch's base sequence. If the request can't be rewritten, rewriteIdentity closes the connection and returns false.
func (q *txnRequest) rewriteIdentity(
	x virtual.Exchange,
	to txnnote.Identity,
	lower func(topic string, id [16]byte, partition int32) int32,
) bool {
	from := q.identity()
	q.ProducerID = to.ID
	q.Epoch = to.Epoch
	switch r := q.decoded.(type) {
	case *kmsg.InitProducerIDRequest:
		r.ProducerID = to.ID
		r.ProducerEpoch = to.Epoch
	case *kmsg.AddPartitionsToTxnRequest:
		r.ProducerID = to.ID
		r.ProducerEpoch = to.Epoch
	case *kmsg.AddOffsetsToTxnRequest:
		r.ProducerID = to.ID
		r.ProducerEpoch = to.Epoch
	case *kmsg.TxnOffsetCommitRequest:
		r.ProducerID = to.ID
		r.ProducerEpoch = to.Epoch
	case *kmsg.EndTxnRequest:
		r.ProducerID = to.ID
		r.ProducerEpoch = to.Epoch
	default:
		for _, t := range q.produce.Topics {
			for _, p := range t.Partitions { // brokers refuse more than one batch for a partition
				b, _, err := protocol.NextBatch(p.Records)
				if err != nil || b.ProducerID() != from.ID || b.ProducerEpoch() != from.Epoch {
					continue
				}
				first := b.BaseSequence()
				if lower != nil {
					first = (first - lower(t.Name, t.ID, p.Partition)) & math.MaxInt32
				}
				setProducer(b, to, first)
			}
		}
		return true
	}
	body := x.Frame()[x.Header().HeaderLen:]
	changed := q.decoded.AppendTo(nil)
	if len(changed) != len(body) {
		x.Close(virtual.FaultBadFrame, fmt.Errorf("request of key %d: %w", q.decoded.Key(), protocol.ErrTrailing))
		return false
	}
	copy(body, changed)
	return true
}

// These are byte offsets in a batch's header. The producer id, the producer epoch and the base sequence lie between atProducer and
// afterProducer.
const (
	atCRC         = 17
	atProducer    = 43
	afterProducer = 57
)

// setProducer writes a producer id, epoch and base sequence into a batch, and updates the CRC incrementally. A CRC that was wrong stays
// wrong.
func setProducer(b protocol.Batch, who txnnote.Identity, first int32) {
	fields := b[atProducer:afterProducer]
	table := crc32.MakeTable(crc32.Castagnoli)
	before := crc32.Checksum(fields, table)
	binary.BigEndian.PutUint64(fields, uint64(who.ID))
	binary.BigEndian.PutUint16(fields[8:], uint16(who.Epoch))
	binary.BigEndian.PutUint32(fields[10:], uint32(first))
	binary.BigEndian.PutUint32(b[atCRC:], protocol.CRCUpdate(b.CRC(), before, crc32.Checksum(fields, table), len(b)-afterProducer))
}
