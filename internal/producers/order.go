package producers

import (
	"math"
	"slices"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/protocol"
)

// Clients rely on the broker to refuse a batch that has overtaken an earlier batch. Batches overtake each other when a connection closes or
// a leader changes, and both happen when a producer moves to the other cluster. But a broker accepts any first sequence number from a
// producer that it doesn't know (W17). The Java client then writes the earlier batch out of order. librdkafka reports the earlier batch as
// written, and never sends it (rd_kafka_dr_implicit_ack in rdkafka_request.c).
//
// So the proxy must let the producer's oldest unacknowledged batch through first. It can't simply refuse every gap in the sequence numbers,
// because the missing batches may have been lost with the source. Instead it refuses a batch once, with a retriable error, which makes the
// client resend its oldest batch first. If the same batch comes back before any batch with a lower sequence number, it is the oldest, and
// the proxy lets it through. A batch that is known to be the next in sequence passes at once.

const (
	// maxGuardedProducers limits an OrderGuard's memory. The batches of further producers are not checked.
	maxGuardedProducers = 500_000
	// maxTopicName is Kafka's own limit on the length of a topic name, so the broker refuses longer names.
	maxTopicName = 249
)

// PartitionProducer identifies one producer on one partition, by topic, partition and producer id. An [OrderGuard] uses it as a key, to
// keep the producer's batches in order just after the producer has moved to another cluster.
type PartitionProducer struct {
	Topic     string
	Partition int32
	ID        int64 // the producer id that the broker sees
}

// OrderGuard keeps a producer's batches in order just after the producer has moved to another cluster. It makes sure that the first batch
// written to each partition is the producer's oldest unacknowledged batch. The broker can check the order of batches only after that first
// write. The zero value is ready for use. It is safe for concurrent use.
type OrderGuard struct {
	mu     sync.Mutex
	states map[PartitionProducer]orderState
	swept  time.Time
}

// orderState is what an [OrderGuard] remembers about one producer on one partition, just after the producer has moved to another cluster.
// The producer's oldest unacknowledged batch must reach the broker first. To find that batch, the guard refuses batches and sees which one
// the client resends first. So orderState lists the refused batches, and says whether the broker has accepted a batch yet.
type orderState struct {
	// refused holds the first sequence numbers of the batches that the proxy has refused, in ascending order. The proxy lets a retry of a
	// listed batch through. When a batch with a lower number arrives, the higher numbers are dropped, because their batches are not the
	// producer's oldest.
	refused []int32
	since   int64 // when the entry was created, in Unix seconds
	lowest  int32 // the lowest first sequence number of all batches seen
	epoch   int16
	known   bool // the broker has accepted a batch of the producer
}

// Admit reports whether a batch may be sent to the broker. If not, the client must get a retriable error. next means that the batch is
// known to follow the producer's last batch directly.
func (o *OrderGuard) Admit(who PartitionProducer, b protocol.Batch, next bool, now time.Time) bool {
	o.mu.Lock()
	defer o.mu.Unlock()

	a, ok := o.states[who]
	switch {
	case a.known:
		return true // The broker knows the producer, and checks the order itself.
	case len(who.Topic) > maxTopicName:
		return true // The broker will refuse the topic name, so no memory is spent on it.
	case !ok && !o.hasRoom(now):
		// There is no room to remember this producer, so the batch passes unchecked. The guard could not remember a refusal, and so would
		// refuse every retry too.
		return true
	}

	if !ok || a.epoch != b.ProducerEpoch() {
		a = orderState{epoch: b.ProducerEpoch(), since: now.Unix(), lowest: b.BaseSequence()}
	}
	first := b.BaseSequence()
	if sequenceAfter(a.lowest, first) {
		a.lowest = first
	}
	a.refused = slices.DeleteFunc(a.refused, func(s int32) bool { return sequenceAfter(s, first) })
	admitted := isOldest(first, next, a.refused)
	if !admitted {
		a.refused = append(a.refused[max(len(a.refused)-2*keptBatches, 0):], first)
	}
	o.states[who] = a
	return admitted
}

// isOldest reports whether a batch is its producer's oldest unacknowledged batch.
//   - first is the batch's first sequence number.
//   - next is true if the batch directly follows the producer's last mirrored batch.
//   - refused holds the first sequence numbers of the batches that the proxy has already refused. None of them is higher than first.
func isOldest(first int32, next bool, refused []int32) bool {
	switch {
	case next && len(refused) == 0:
		return true // The batch follows the last mirrored batch, and neither it nor an earlier batch has been refused.
	case first == 0:
		return true // This is the first batch of the producer's epoch.
	}
	// After a refusal, a client resends its oldest batch first. So this batch is the oldest if the proxy has refused it before, and no
	// batch with a lower sequence number has arrived since that refusal.
	return slices.Contains(refused, first)
}

// sequenceAfter reports whether sequence number s comes after than. Sequence numbers wrap at 2^31.
func sequenceAfter(s, than int32) bool { return (s-than)<<1 > 0 }

// SawEarlierBatch reports whether Admit has been called with an earlier batch of the same producer and epoch.
func (o *OrderGuard) SawEarlierBatch(who PartitionProducer, b protocol.Batch) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	a, ok := o.states[who]
	return ok && a.epoch == b.ProducerEpoch() && sequenceAfter(b.BaseSequence(), a.lowest)
}

func (o *OrderGuard) hasRoom(now time.Time) bool {
	if o.states == nil {
		o.states = map[PartitionProducer]orderState{}
	}
	if now.Sub(o.swept) >= time.Hour {
		o.swept = now
		for who, a := range o.states {
			if now.Sub(time.Unix(a.since, 0)) > Retention {
				delete(o.states, who)
			}
		}
	}
	return len(o.states) < maxGuardedProducers
}

// MarkWritten remembers that the broker has accepted a batch that Admit let through. From then on, the broker itself checks the order of
// the producer's batches.
func (o *OrderGuard) MarkWritten(who PartitionProducer) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if a, ok := o.states[who]; ok && !a.known {
		a.known = true
		a.refused = nil
		o.states[who] = a
	}
}

// HasWritten reports whether MarkWritten was called for a producer.
func (o *OrderGuard) HasWritten(who PartitionProducer) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.states[who].known
}

// CoversAllRetries reports whether s holds five batches of b's producer, the most that a client can have unacknowledged. If so, s has every
// batch that the producer may retry.
func (s *FailoverState) CoversAllRetries(b protocol.Batch) bool {
	p := s.Producers[clientID(b.ProducerID())]
	return p != nil && len(p.Batches) >= keptBatches
}

// IsNextBatch reports whether a client's batch directly follows its producer's last mirrored batch.
func (s *FailoverState) IsNextBatch(b protocol.Batch) bool {
	if p := s.Producers[clientID(b.ProducerID())]; p != nil {
		for _, had := range slices.Backward(p.Batches) {
			if s.isMirrored(had) {
				return had.Epoch == b.ProducerEpoch() && (had.Sequence+had.Count)&math.MaxInt32 == b.BaseSequence()
			}
		}
	}
	return false
}
