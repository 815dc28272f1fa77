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

// A broker expects the sequence 0 from a producer's new epoch. Nobody knows how far a producer has counted whose cluster
// is lost, or whose batches have failed. So its first batch to each partition tells, and that goes into the ledger before
// the broker gets the batch.

func (c *Carried) topicOf(name string, id [16]byte) string {
	if name != "" {
		return name
	}
	own, _ := c.book.View.TopicByID(id)
	alias, _ := c.book.View.TopicByAlias(id)
	return cmp.Or(own, alias)
}

// lowering returns by how much a producer's sequences are lowered in a partition. known is false if that has yet to be
// learned. Even a topic that this ledger lacks may have been written to on the other cluster, which it never followed.
func (c *Carried) lowering(book txnnote.Book, id string, p txnnote.Passage, topic string, partition int32) (by int32, known bool) {
	by, known = p.Next[topic][partition]
	if known || !p.Partial || topic == "" {
		return by, true
	}
	return book.First(c.stay, id, topic, partition)
}

// firstBatches returns the sequences of a Produce in the partitions whose lowering is not known.
func (c *Carried) firstBatches(book txnnote.Book, q *request, p txnnote.Passage) txnnote.Sequences {
	if !p.Partial {
		return nil
	}
	first := txnnote.Sequences{}
	for _, t := range q.produce.Topics {
		topic := c.topicOf(t.Name, t.ID)
		for _, part := range t.Partitions {
			_, known := c.lowering(book, q.TransactionalID, p, topic, part.Partition)
			if b, _, err := protocol.NextBatch(part.Records); err == nil && !known {
				first.Add(topic, part.Partition, b.BaseSequence())
			}
		}
	}
	return first
}

// learn stores the first sequences of a Produce, and then serves it.
func (c *Carried) learn(x virtual.Exchange, q *request, p txnnote.Passage) {
	id := q.TransactionalID
	began := time.Now()
	x.After(arrivalLimit, func() {
		x.Close(virtual.FaultViewStale, fmt.Errorf("the sequences of transactional id %q could not be stored in time", id))
	})
	var poll func()
	poll = func() {
		// Another instance may have had an earlier batch. The broker would take this one for its duplicate.
		now, read := c.book.View.SyncedSince(began)
		if !read {
			x.After(arrivalPoll, poll)
			return
		}
		if _, busy := c.storing.LoadOrStore(id, true); busy {
			x.After(arrivalPoll, poll)
			return
		}
		first := c.firstBatches(c.book.In(now), q, p)
		c.here.of.Go(func(ctx context.Context) {
			defer c.storing.Delete(id)
			if c.persist(ctx, id, func() error { return c.book.PutFirst(ctx, c.stay, id, first) }) {
				x.(virtual.Poster).Post(func() { c.serve(x, q) })
			}
		})
	}
	// No producer has this id, so the broker only says whether the client may write as that transactional id.
	probe := &kmsg.EndTxnRequest{Version: 1, TransactionalID: id, ProducerID: math.MaxInt64}
	virtual.SendRequest(x, probe, func(r *kmsg.EndTxnResponse) {
		if r.ErrorCode == kerr.TransactionalIDAuthorizationFailed.Code {
			q.answer(x, r.ErrorCode)
			return
		}
		poll()
	})
}
