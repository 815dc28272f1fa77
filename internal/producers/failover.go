package producers

import (
	"fmt"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/protocol"
)

// Retention is how long a Stop keeps its producers. It equals the brokers'
// default producer.id.expiration.ms.
const Retention = 24 * time.Hour

// Stop is what a partition's newest failover, or stop, noted about the source's producers.
// Readers share it and must not change it.
type Stop struct {
	At         time.Time `json:"at"`
	Home       Home      `json:"home"`
	Lineage    string    `json:"lineage"`
	Generation int16     `json:"generation"` // the last one that was mirrored
	End        int64     `json:"end"`        // the first source offset that is not here
	// Returned are the ids, sorted, that this cluster gave and that wrote to the
	// source. The broker here may still expect their sequences of before.
	Returned []int64 `json:"returned,omitempty"`
	// Producers may have batches at or above End. The set is removed after
	// [Retention]. The other fields stay, as IDFor must not change its answers.
	Producers Set `json:"producers,omitempty"`
}

// Check tells whether a set that was read from the ledger can be used.
func (s Set) Check() error {
	for id, p := range s {
		if p == nil || len(p.Batches) == 0 {
			return fmt.Errorf("producer %d has no batches", id)
		}
	}
	return nil
}

// IDFor returns the id under which a producer without transactions writes to the
// partition. A producer that comes from elsewhere gets an id that the broker has
// never seen, and a broker takes any first sequence from such an id.
func (s *Stop) IDFor(id int64) int64 {
	if _, returned := slices.BinarySearch(s.Returned, id); s.Home.gave(id) && !returned {
		return id
	}
	return s.Visitor(id)
}

// Visitor is IDFor after a switch, where every producer comes from elsewhere. Returned can't tell that, because it lacks
// those that did not write to this partition while they were last away.
func (s *Stop) Visitor(id int64) int64 { return visiting(id, s.Generation) }

// Written returns the offset of a client's batch if the source had written it
// and it was mirrored (W3).
//
// The timestamp has to match as well as what a broker compares. Unlike a broker's
// state, this one stands still, so a sequence that has wrapped around, or another
// cluster's producer of the same id, would else lose a batch.
func (s *Stop) Written(b protocol.Batch) (offset int64, ok bool) {
	p := s.Producers[ofClient(b.ProducerID())]
	switch {
	case p == nil || b.ProducerID() < 0:
		return -1, false // None of the producer's batches on the source is known, or the batch has no producer id to recognise it by.
	case b.IsTransactional() || b.IsControl():
		return -1, false // A transaction is judged as a whole, by Recall.
	}

	sent := batchOf(b)
	for _, had := range p.Batches {
		sent.Offset = had.Offset
		if sent == had && s.has(had) {
			return had.Offset, true
		}
	}
	return -1, false
}

func (s *Stop) has(b Batch) bool { return b.Offset+int64(b.Count) <= s.End }
