package producers

import (
	"fmt"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/protocol"
)

// Retention is how long a FailoverState keeps its producers. It equals the brokers' default producer.id.expiration.ms.
const Retention = 24 * time.Hour

// FailoverState is the state of the source's producers at a partition's latest failover, as stored in the ledger. It holds the headers of
// each producer's last batches, by which the proxy recognises a retry of a batch that is already mirrored. Readers share it and must not
// change it.
type FailoverState struct {
	At      time.Time  `json:"at"`
	Cluster ClusterTag `json:"home"`
	Lineage string     `json:"lineage"`
	// Generation is the number of the newest section (span) of the partition's log at the failover. It goes into the producer ids that the
	// proxy gives to producers from the other cluster, so that each failover yields ids that the broker has never seen.
	Generation int16 `json:"generation"`
	End        int64 `json:"end"` // the first source offset that was not mirrored
	// Returned lists, in sorted order, the ids of the producers that got their id from this cluster and later wrote to the source. This
	// cluster's broker may still expect the sequence numbers that those producers had before they left.
	Returned []int64 `json:"returned,omitempty"`
	// Producers may include batches at or above End, which were not mirrored. The set is removed after [Retention]. The other fields are
	// kept, because the results of IDFor must never change.
	Producers Set `json:"producers,omitempty"`
}

// Validate returns an error if a set that was read from the ledger is malformed.
func (s Set) Validate() error {
	for id, p := range s {
		if p == nil || len(p.Batches) == 0 {
			return fmt.Errorf("producer %d has no batches", id)
		}
	}
	return nil
}

// IDFor returns the producer id under which a non-transactional producer writes to the partition after the failover. A producer that got
// its id from this cluster keeps that id, unless it has since written to the partition on the other cluster.
//
// Any other producer continues with sequence numbers that the broker doesn't expect. It gets an id that the broker has never seen, because
// a broker accepts any first sequence number from a new id.
func (s *FailoverState) IDFor(id int64) int64 {
	if _, returned := slices.BinarySearch(s.Returned, id); s.Cluster.issued(id) && !returned {
		return id
	}
	return s.MovedID(id)
}

// MovedID returns the producer id under which a non-transactional producer writes to the partition after a switch. The broker has never
// seen this id, and so accepts any first sequence number.
//
// After a switch, every producer is known to come from the other cluster, so every producer gets a new id. [FailoverState.IDFor] has to
// guess instead, and recognises a returning producer only if it wrote to this partition on the other cluster.
func (s *FailoverState) MovedID(id int64) int64 { return movedID(id, s.Generation) }

// MirroredOffset recognises a client's retry of a batch that the source had written and the mirror had copied before the failover (W3). It
// returns the offset of that batch.
//
// A broker recognises a retry by the producer id, epoch and sequence numbers. MirroredOffset also compares the timestamp, because its list
// of batches dates from the failover and is never updated. Otherwise a new batch could be dropped as a duplicate, after the sequence number
// has wrapped around or if another cluster's producer has the same id.
func (s *FailoverState) MirroredOffset(b protocol.Batch) (offset int64, ok bool) {
	p := s.Producers[clientID(b.ProducerID())]
	switch {
	case p == nil || b.ProducerID() < 0:
		return -1, false // No batch of this producer is known from the source, or the batch has no producer id.
	case b.IsTransactional() || b.IsControl():
		return -1, false // A transaction is judged as a whole, by ReconstructTxn.
	}

	sent := batchOf(b)
	for _, had := range p.Batches {
		sent.Offset = had.Offset
		if sent == had && s.isMirrored(had) {
			return had.Offset, true
		}
	}
	return -1, false
}

func (s *FailoverState) isMirrored(b Batch) bool { return b.Offset+int64(b.Count) <= s.End }
