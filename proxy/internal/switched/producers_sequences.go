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

// After a switch, Lockstep gets a new producer id and epoch for a transactional producer. The broker then expects sequence numbers from 0,
// but the producer goes on counting. So for each partition, the proxy subtracts the sequence number that the producer had reached at the
// switch.
//
// That number is unknown if the old cluster is lost, or if batches of the producer have failed. The proxy then uses the base sequence of
// the producer's first batch to the partition. It stores that number in the ledger before the broker gets the batch.

func (c *ProducerAdopter) topicOf(name string, id [16]byte) string {
	if name != "" {
		return name
	}
	own, _ := c.notes.View.TopicByID(id)
	alias, _ := c.notes.View.TopicByAlias(id)
	return cmp.Or(own, alias)
}

// sequenceShift returns the amount that the proxy subtracts from a producer's sequence numbers in a partition after a switch, so that they
// begin at 0. known is false if the amount must still be learnt from the producer's first batch. That can apply even to a topic that is not
// mirrored, because the producer may have written to it on the other cluster too.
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

// firstSequences returns the base sequences of those batches in a Produce request that are the producer's first to their partitions since
// the switch. The proxy subtracts these numbers from the producer's batches, because the broker expects sequence numbers from 0. Partitions
// for which the amount to subtract is already known are left out.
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

// storeFirstSequences stores in the ledger the base sequence of a producer's first batch to each partition since the switch, and then
// serves the Produce request. Every instance subtracts that number from the producer's batches, because the broker expects sequence numbers
// from 0.
func (c *ProducerAdopter) storeFirstSequences(x virtual.Exchange, q *txnRequest, p txnnote.IDState) {
	id := q.TransactionalID
	began := time.Now()
	x.After(adoptionTimeout, func() {
		x.Close(virtual.FaultViewStale, fmt.Errorf("the sequences of transactional id %q could not be stored in time", id))
	})
	var poll func()
	poll = func() {
		// The proxy shifts a producer's sequence numbers so that its first batch has sequence 0. Read the ledger to its end, because
		// another instance may already have stored an earlier batch as the first. If this batch got sequence 0 too, the broker would
		// mistake it for a duplicate.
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
	// Before anything is stored in the ledger, test whether the client has the right to write with this transactional id. The test is an
	// EndTxn with a producer id that nobody has, so it changes nothing.
	probe := &kmsg.EndTxnRequest{Version: 1, TransactionalID: id, ProducerID: math.MaxInt64}
	virtual.SendRequest(x, probe, func(r *kmsg.EndTxnResponse) {
		if r.ErrorCode == kerr.TransactionalIDAuthorizationFailed.Code {
			q.respond(x, r.ErrorCode)
			return
		}
		poll()
	})
}
