package switched

import (
	"cmp"
	"errors"
	"iter"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/producers"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/virtual"
)

// returnedBatch is a batch in a Produce request of an idempotent producer that has moved back to the source. It holds the new producer id
// that the proxy gives the batch.
type returnedBatch struct {
	who   producers.PartitionProducer
	part  *protocol.ProducePartition
	batch protocol.Batch
}

func partitionKey(topic string, id [16]byte, partition int32) producers.PartitionProducer {
	return producers.PartitionProducer{Topic: cmp.Or(topic, string(id[:])), Partition: partition}
}

func (r *ReturnHandler) batches(q *protocol.ProduceRequest) iter.Seq[returnedBatch] {
	return func(yield func(returnedBatch) bool) {
		for _, t := range q.Topics {
			for i := range t.Partitions {
				p := &t.Partitions[i]
				b, _, err := protocol.NextBatch(p.Records)
				if err != nil || b.ProducerID() < 0 || b.IsTransactional() {
					continue
				}
				who := partitionKey(t.Name, t.ID, p.Partition)
				who.ID = producers.SwitchedBackID(b.ProducerID(), r.epochShift)
				if !yield(returnedBatch{who, p, b}) {
					return
				}
			}
		}
	}
}

// replaceProducerIDs gives the batches of idempotent producers a new producer id, which is specific to this return to the source. The
// broker remembers each producer's sequence numbers from before the producer left, and would refuse the higher numbers with which it
// returns.
func (r *ReturnHandler) replaceProducerIDs(version int16, body []byte) {
	var q protocol.ProduceRequest
	if q.Decode(version, body) == nil {
		for b := range r.batches(&q) {
			b.batch.SetProducerID(b.who.ID)
		}
	}
}

// needsOrdering returns the decoded Produce request if the proxy must check the order of its batches, and otherwise nil. When clients move
// back to the source, the proxy gives each idempotent producer a new producer id. Until the broker has written a batch with that id, it
// accepts any sequence number. So it can't notice that one batch has overtaken another (W17).
func (r *ReturnHandler) needsOrdering(hdr protocol.RequestHeader, frame []byte) *protocol.ProduceRequest {
	if hdr.Key != protocol.KeyProduce || r.epochShift == 0 || !r.ClientsMovedWithin(producers.Retention) {
		return nil
	}
	q := &protocol.ProduceRequest{}
	if q.Decode(hdr.Version, frame[hdr.HeaderLen:]) == nil && q.Acks != 0 {
		for b := range r.batches(q) {
			if !r.order.HasWritten(b.who) {
				return q
			}
		}
	}
	return nil
}

// NeedsHandler reports whether a request must be passed to Handle. That is true only for an idempotent producer's first batches after the
// clients have moved back to the source, because the broker can't check the order of these batches. For all other requests, EditRequest is
// enough.
func (r *ReturnHandler) NeedsHandler(hdr protocol.RequestHeader, frame []byte) bool {
	return r.needsOrdering(hdr, frame) != nil
}

// Handle keeps an idempotent producer's first batches in order after the clients have moved back to the source. The producer has a new
// producer id then, so the broker would accept a batch that has overtaken an earlier one. Handle forwards all other requests.
func (r *ReturnHandler) Handle(x virtual.Exchange) {
	q := r.needsOrdering(x.Header(), x.Frame())
	if q == nil {
		x.Forward()
		return
	}
	sent := map[producers.PartitionProducer]producers.PartitionProducer{} // the producer of each forwarded batch, by partitionKey
	for b := range r.batches(q) {
		b.batch.SetProducerID(b.who.ID)
		if r.order.Admit(b.who, b.batch, false, time.Now()) {
			sent[producers.PartitionProducer{Topic: b.who.Topic, Partition: b.who.Partition}] = b.who
		} else {
			b.part.Refuse(kerr.NotLeaderForPartition.Code, virtual.SendOldestFirst)
		}
	}
	if refused, all := q.Count(); refused == all {
		x.Reply([][]byte{q.AppendAnswer(nil)})
		return
	}
	var parts protocol.Parts
	q.EncodeAllowed(&parts)
	x.SendFrame(protocol.KeyProduce, q.Version, parts.Bufs(), func(body []byte, err error) {
		if err == nil {
			body, err = r.completeResponse(q, sent, body)
		}
		if to, ok := x.(virtual.Addresser); ok && err == nil {
			body, err = protocol.RewriteAddresses(protocol.KeyProduce, q.Version, body, to.Advertise)
		}
		if err == nil {
			x.Reply([][]byte{body})
		} else if !errors.Is(err, virtual.ErrExchangeOver) {
			x.Close(virtual.FaultProtocolError, err)
		}
	})
}

// completeResponse processes the broker's response to a Produce request, and remembers which producers' batches were written. Handle may
// have removed batches from the request, because they could have overtaken earlier ones. completeResponse adds the errors for these batches
// to the response.
func (r *ReturnHandler) completeResponse(
	q *protocol.ProduceRequest,
	sent map[producers.PartitionProducer]producers.PartitionProducer,
	body []byte,
) ([]byte, error) {
	a := kmsg.NewPtrProduceResponse()
	if err := protocol.DecodeBody(q.Version, body, a); err != nil {
		return nil, err
	}
	for _, t := range a.Topics {
		for _, p := range t.Partitions {
			if who, ok := sent[partitionKey(t.Topic, t.TopicID, p.Partition)]; ok && p.ErrorCode == 0 {
				r.order.MarkWritten(who)
			}
		}
	}
	body, err := r.RewriteResponse(protocol.KeyProduce, q.Version, body)
	if err != nil {
		return nil, err
	}
	return q.MergeAnswer(body)
}
