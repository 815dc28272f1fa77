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

// returning is the batch of an idempotent producer that is back on the source.
type returning struct {
	who   producers.Arrival
	part  *protocol.ProducePartition
	batch protocol.Batch
}

func placeOf(topic string, id [16]byte, partition int32) producers.Arrival {
	return producers.Arrival{Topic: cmp.Or(topic, string(id[:])), Partition: partition}
}

func (r *Return) batches(q *protocol.ProduceRequest) iter.Seq[returning] {
	return func(yield func(returning) bool) {
		for _, t := range q.Topics {
			for i := range t.Partitions {
				p := &t.Partitions[i]
				b, _, err := protocol.NextBatch(p.Records)
				if err != nil || b.ProducerID() < 0 || b.IsTransactional() {
					continue
				}
				who := placeOf(t.Name, t.ID, p.Partition)
				who.ID = producers.Returning(b.ProducerID(), r.raise)
				if !yield(returning{who, p, b}) {
					return
				}
			}
		}
	}
}

// renumber gives idempotent producers an id for this stay. The broker remembers their sequences from before they left,
// and would refuse the later ones with which they return.
func (r *Return) renumber(version int16, body []byte) {
	var q protocol.ProduceRequest
	if q.Decode(version, body) == nil {
		for b := range r.batches(&q) {
			b.batch.SetProducerID(b.who.ID)
		}
	}
}

// arriving returns a Produce request if the broker may not know one of its producers under the new id yet. It then
// can't notice that one batch has overtaken another (W17).
func (r *Return) arriving(hdr protocol.RequestHeader, frame []byte) *protocol.ProduceRequest {
	if hdr.Key != protocol.KeyProduce || r.raise == 0 || !r.StoppedWithin(producers.Retention) {
		return nil
	}
	q := &protocol.ProduceRequest{}
	if q.Decode(hdr.Version, frame[hdr.HeaderLen:]) == nil && q.Acks != 0 {
		for b := range r.batches(q) {
			if !r.order.Known(b.who) {
				return q
			}
		}
	}
	return nil
}

// NeedsHandler is true only for a producer's first batches. All other changes are made in passing.
func (r *Return) NeedsHandler(hdr protocol.RequestHeader, frame []byte) bool {
	return r.arriving(hdr, frame) != nil
}

// Handle keeps a producer's first batches in order, and passes all else on.
func (r *Return) Handle(x virtual.Exchange) {
	q := r.arriving(x.Header(), x.Frame())
	if q == nil {
		x.Forward()
		return
	}
	sent := map[producers.Arrival]producers.Arrival{} // by placeOf
	for b := range r.batches(q) {
		b.batch.SetProducerID(b.who.ID)
		if r.order.Admits(b.who, b.batch, false, time.Now()) {
			sent[producers.Arrival{Topic: b.who.Topic, Partition: b.who.Partition}] = b.who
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
			body, err = r.answer(q, sent, body)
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

// answer notes what the broker has written, and adds the refusals to its answer.
func (r *Return) answer(q *protocol.ProduceRequest, sent map[producers.Arrival]producers.Arrival, body []byte) ([]byte, error) {
	a := kmsg.NewPtrProduceResponse()
	if err := protocol.DecodeBody(q.Version, body, a); err != nil {
		return nil, err
	}
	for _, t := range a.Topics {
		for _, p := range t.Partitions {
			if who, ok := sent[placeOf(t.Topic, t.TopicID, p.Partition)]; ok && p.ErrorCode == 0 {
				r.order.Written(who)
			}
		}
	}
	body, err := r.RewriteResponse(protocol.KeyProduce, q.Version, body)
	if err != nil {
		return nil, err
	}
	return q.MergeAnswer(body)
}
