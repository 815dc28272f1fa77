package producers

import (
	"math"
	"slices"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/protocol"
)

// Clients rely on the broker to refuse a batch that has overtaken an earlier one. That happens when a connection closes
// or a leader changes, and a move brings both. But a broker takes any first sequence from a producer that it doesn't
// know (W17). Java then writes the earlier batch late, and librdkafka reports it as written and never sends it
// (rd_kafka_dr_implicit_ack in rdkafka_request.c).
//
// A gap can't be refused for good, because the source may have died with the missing batches. So a batch that is not
// known to be next is refused once. After a retriable error, clients go on with their oldest unanswered batch. If the
// same one returns and no earlier one has come in between, it is the oldest.

const (
	// maxArrivals bounds an Order's memory. Further producers pass unguarded.
	maxArrivals = 500_000
	// maxTopicName is Kafka's own limit, so the broker refuses what is longer.
	maxTopicName = 249
)

// Arrival names a producer's stay at a partition.
type Arrival struct {
	Topic     string
	Partition int32
	ID        int64 // as the broker sees it
}

// Order guards the first batches of moved producers, until the broker knows them. Its zero value is ready, and it is
// safe for concurrent use.
type Order struct {
	mu    sync.Mutex
	of    map[Arrival]arrival
	swept time.Time
}

type arrival struct {
	refused []int32 // first sequences, ascending; none has been followed by a lower one
	since   int64   // Unix seconds
	lowest  int32   // first sequence of all that have come
	epoch   int16
	known   bool // to the broker
}

// Admits reports whether a batch may go to the broker. Otherwise the client must get a retriable error. next says that
// the batch is known to follow the producer's last one.
func (o *Order) Admits(who Arrival, b protocol.Batch, next bool, now time.Time) bool {
	o.mu.Lock()
	defer o.mu.Unlock()

	a, ok := o.of[who]
	switch {
	case a.known:
		return true // The broker knows the producer, and checks the order itself.
	case len(who.Topic) > maxTopicName:
		return true // The broker refuses such a name, so it must take up no memory here.
	case !ok && !o.hasRoom(now):
		return true // No further producer can be remembered. If its batch were refused, so would every retry be.
	}

	if !ok || a.epoch != b.ProducerEpoch() {
		a = arrival{epoch: b.ProducerEpoch(), since: now.Unix(), lowest: b.BaseSequence()}
	}
	first := b.BaseSequence()
	if later(a.lowest, first) {
		a.lowest = first
	}
	a.refused = slices.DeleteFunc(a.refused, func(s int32) bool { return later(s, first) })
	admitted := isOldest(first, next, a.refused)
	if !admitted {
		a.refused = append(a.refused[max(len(a.refused)-2*keptBatches, 0):], first)
	}
	o.of[who] = a
	return admitted
}

// isOldest reports whether a batch with the given first sequence is its producer's oldest unanswered one. next is as for
// [Order.Admits], and refused holds the first sequences of the refused batches that are not later than this one.
func isOldest(first int32, next bool, refused []int32) bool {
	switch {
	case next && len(refused) == 0:
		return true // It follows the last batch that was mirrored, and no batch up to this one has been refused.
	case first == 0:
		return true // It is the first batch of the producer's epoch.
	}
	// It has returned after a refusal, and no earlier batch has come in between.
	return slices.Contains(refused, first)
}

// later compares sequences, which wrap at 2^31.
func later(s, than int32) bool { return (s-than)<<1 > 0 }

// Follows reports whether Admits has seen an earlier batch of the producer.
func (o *Order) Follows(who Arrival, b protocol.Batch) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	a, ok := o.of[who]
	return ok && a.epoch == b.ProducerEpoch() && later(b.BaseSequence(), a.lowest)
}

func (o *Order) hasRoom(now time.Time) bool {
	if o.of == nil {
		o.of = map[Arrival]arrival{}
	}
	if now.Sub(o.swept) >= time.Hour {
		o.swept = now
		for who, a := range o.of {
			if now.Sub(time.Unix(a.since, 0)) > Retention {
				delete(o.of, who)
			}
		}
	}
	return len(o.of) < maxArrivals
}

// Written notes that the broker has taken a batch that Admits has seen, and checks the later ones itself.
func (o *Order) Written(who Arrival) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if a, ok := o.of[who]; ok && !a.known {
		a.known = true
		a.refused = nil
		o.of[who] = a
	}
}

// Known reports whether Written was called for a producer.
func (o *Order) Known(who Arrival) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.of[who].known
}

// Whole reports whether the stop knows as many batches of a producer as a client leaves unanswered.
func (s *Stop) Whole(b protocol.Batch) bool {
	p := s.Producers[ofClient(b.ProducerID())]
	return p != nil && len(p.Batches) >= keptBatches
}

// Next reports whether a client's batch directly follows the last one of its producer that was mirrored.
func (s *Stop) Next(b protocol.Batch) bool {
	if p := s.Producers[ofClient(b.ProducerID())]; p != nil {
		for _, had := range slices.Backward(p.Batches) {
			if s.has(had) {
				return had.Epoch == b.ProducerEpoch() && (had.Sequence+had.Count)&math.MaxInt32 == b.BaseSequence()
			}
		}
	}
	return false
}
