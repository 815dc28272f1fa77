package producers

import (
	"iter"
	"slices"
)

// Coordinator is what the source's coordinator said about a producer at a stop.
type Coordinator struct {
	TransactionalID string `json:"id"`
	TimeoutMillis   int32  `json:"timeoutMs"`
	Committed       bool   `json:"committed,omitempty"` // its newest transaction was
	StartMillis     int64  `json:"startMs"`             // when that one began
}

// FenceTimeoutMillis is the timeout with which Lockstep takes a transactional id over
// to end its transaction. The odd number tells that from a successor's start.
const FenceTimeoutMillis = 9973

// Txn names the transaction of a request.
type Txn struct {
	TransactionalID string
	ProducerID      int64
	Epoch           int16
	// OwnEpoch says that each of the client's transactions has an epoch of its own,
	// and its markers the next one (KIP-890).
	OwnEpoch bool
}

// Outcome says what this cluster holds of a transaction that began at the source.
type Outcome uint8

// The outcomes.
const (
	Unknown   Outcome = iota // it can't be told, or a part is here
	Committed                // its records are here
	Absent                   // none of its records is here
)

// History is what the stops know about a transactional producer (W5).
type History struct {
	Outcome Outcome
	// Lacking says that some partition has records of the transaction without their commit.
	Lacking bool
	// Fenced says that a later epoch of the producer wrote to the source.
	Fenced bool
	// CommitMillis is when the source's brokers committed the transaction, or 0 if no commit is here.
	CommitMillis int64
	// TimeoutMillis is the producer's transaction timeout, or 0 if it is not known.
	TimeoutMillis int32
	// ActiveMillis is the last known time at which the source's brokers served the
	// producer, or 0.
	ActiveMillis int64
}

// Succeeds tells whether the producer is a later holder of its transactional id than
// the one that this cluster's coordinator describes.
func (h History) Succeeds(startMillis int64, timeoutMillis int32) bool {
	if h.Fenced || h.ActiveMillis == 0 {
		return false
	}
	if startMillis <= 0 { // nothing has begun since the id was taken
		return timeoutMillis == FenceTimeoutMillis
	}
	return startMillis < h.ActiveMillis
}

// Recall puts together what the stops of all partitions know about a transaction. A stop is what a partition's failover noted about the
// source's producers: their last batches, and what the source's coordinator said about them.
func Recall(stops iter.Seq[*Stop], t Txn) History {
	var h History
	t.OwnEpoch = t.OwnEpoch || t.raisedByItsCommit(stops)
	var seen, here, missing, confirmed, denied bool
	for s := range stops {
		p := s.Producers[ofClient(t.ProducerID)]
		if p == nil || !p.InTransactions() {
			continue
		}
		if c := p.Coordinator; c != nil {
			if c.TransactionalID != t.TransactionalID {
				continue
			}
			h.TimeoutMillis = c.TimeoutMillis
			h.ActiveMillis = max(h.ActiveMillis, c.StartMillis)
			denied = denied || !c.Committed
		}
		seen = true
		for _, b := range p.Batches {
			if b.Kind == Transactional {
				h.Fenced = h.Fenced || b.Epoch > t.Epoch
			} else {
				h.ActiveMillis = max(h.ActiveMillis, b.Time)
			}
		}

		last := p.last()
		wrote := slices.ContainsFunc(p.Batches, func(b Batch) bool { return b.Kind == Transactional && b.Epoch == t.Epoch })
		switch {
		case !wrote && !t.endedBy(last):
			// The transaction did not write to this partition.
		case last.Kind == Commit && t.endedBy(last) && s.has(last):
			here = true
			h.CommitMillis = max(h.CommitMillis, last.Time)
			// Without KIP-890, a producer's transactions share one epoch, so the marker may be an earlier transaction's. It is confirmed
			// as the newest one's only if the coordinator has committed that one, and began it no later than the marker.
			if c := p.Coordinator; c != nil && c.Committed && last.Time >= c.StartMillis {
				confirmed = true
			}
		case last.Kind != Abort:
			missing = true
		}
	}
	h.Lacking = missing
	switch {
	case !seen || h.Fenced:
		h.Outcome = Unknown
	case !here, !t.OwnEpoch && denied && !confirmed:
		h.Outcome = Absent
	case missing, !t.OwnEpoch && (denied || !confirmed):
		// With a shared epoch only the coordinator can tell that no later transaction
		// was begun and not mirrored.
		h.Outcome = Unknown
	default:
		h.Outcome = Committed
	}
	return h
}

// raisedByItsCommit tells whether a log proves that the transaction had an epoch of its
// own. A sink that commits it once more after a restore does so without KIP-890.
func (t Txn) raisedByItsCommit(stops iter.Seq[*Stop]) bool {
	for s := range stops {
		if p := s.Producers[ofClient(t.ProducerID)]; p != nil && len(p.Batches) > 1 {
			data := p.Batches[len(p.Batches)-2]
			marker := p.last()
			ownData := data.Kind == Transactional && data.Epoch == t.Epoch
			if ownData && marker.Kind == Commit && marker.Epoch == t.Epoch+1 {
				// The marker that commits the transaction's batch has the next epoch, as only KIP-890 writes it.
				return true
			}
		}
	}
	return false
}

// endedBy tells whether b is a marker with the epoch that the transaction's has.
func (t Txn) endedBy(b Batch) bool {
	want := t.Epoch
	if t.OwnEpoch {
		want++
	}
	return b.Kind >= Commit && b.Epoch == want
}
