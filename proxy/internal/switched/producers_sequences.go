package switched

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/producers/txnnote"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/virtual"
)

// A broker expects a producer's new epoch to begin with sequence number 0, so the proxy subtracts an amount from a moved producer's
// sequence numbers. The amount is unknown if the producer's old cluster is lost, or if its batches have failed. The proxy then uses the
// base sequence of the producer's first batch to each partition. It stores that number in the ledger before the broker gets the batch.

func (c *ProducerAdopter) topicOf(name string, id [16]byte) string {
	if name != "" {
		return name
	}
	own, _ := c.notes.View.TopicByID(id)
	alias, _ := c.notes.View.TopicByAlias(id)
	return cmp.Or(own, alias)
}

// sequenceShift returns the amount that the proxy subtracts from a moved producer's sequence numbers in a partition. known is false if the
// amount must still be learnt from the producer's first batch. That can apply even to a topic that is not in this ledger. The producer may
// have written to such a topic on the other cluster, although the topic was not mirrored.
func (c *ProducerAdopter) sequenceShift(
	notes txnnote.Store,
	id string,
	p txnnote.IDState,
	topic string,
	partition int32,
) (by int32, known bool) {
	by, known = p.Next[topic][partition]
	if known || !p.Partial || topic == "" {
		return by, true
	}
	return notes.FirstSequence(c.atSwitch, id, topic, partition)
}

// firstSequences returns the base sequences of a Produce request's batches. It covers only the partitions for which sequenceShift doesn't
// know yet how much to subtract from the producer's sequence numbers.
func (c *ProducerAdopter) firstSequences(notes txnnote.Store, q *txnRequest, p txnnote.IDState) txnnote.Sequences {
	if !p.Partial {
		return nil
	}
	first := txnnote.Sequences{}
	for _, t := range q.produce.Topics {
		topic := c.topicOf(t.Name, t.ID)
		for _, part := range t.Partitions {
			_, known := c.sequenceShift(notes, q.TransactionalID, p, topic, part.Partition)
			if b, _, err := protocol.NextBatch(part.Records); err == nil && !known {
				first.Add(topic, part.Partition, b.BaseSequence())
			}
		}
	}
	return first
}

// storeFirstSequences stores the base sequences of a producer's first batches in the ledger, and then serves the Produce request.
func (c *ProducerAdopter) storeFirstSequences(x virtual.Exchange, q *txnRequest, p txnnote.IDState) {
	id := q.TransactionalID
	began := time.Now()
	x.After(adoptionTimeout, func() {
		x.Close(virtual.FaultViewStale, fmt.Errorf("the sequences of transactional id %q could not be stored in time", id))
	})
	var poll func()
	poll = func() {
		// Read the ledger to its end, because another instance may have stored the sequence number of an earlier batch. If both batches
		// were lowered to 0, the broker would mistake this one for a duplicate.
		now, read := c.notes.View.SyncedSince(began)
		if !read {
			x.After(adoptionPoll, poll)
			return
		}
		if _, busy := c.storing.LoadOrStore(id, true); busy {
			x.After(adoptionPoll, poll)
			return
		}
		first := c.firstSequences(c.notes.In(now), q, p)
		c.thisCluster.coordinators.Go(func(ctx context.Context) {
			defer c.storing.Delete(id)
			if c.persist(ctx, id, func() error { return c.notes.PutFirstSequences(ctx, c.atSwitch, id, first) }) {
				x.(virtual.Poster).Post(func() { c.serve(x, q) })
			}
		})
	}
	// Check that the client may write with this transactional id. No producer has the probe's producer id, so the probe has no other
	// effect.
	probe := &kmsg.EndTxnRequest{Version: 1, TransactionalID: id, ProducerID: math.MaxInt64}
	virtual.SendRequest(x, probe, func(r *kmsg.EndTxnResponse) {
		if r.ErrorCode == kerr.TransactionalIDAuthorizationFailed.Code {
			q.respond(x, r.ErrorCode)
			return
		}
		poll()
	})
}
