package producers

import (
	"iter"
	"slices"
)

// CoordinatorState is what the source's transaction coordinator reported about a transactional producer at a failover. It is stored with
// the producer's last batches, to help decide later whether its last transaction was committed.
type CoordinatorState struct {
	TransactionalID string `json:"id"`
	TimeoutMillis   int32  `json:"timeoutMs"`
	Committed       bool   `json:"committed,omitempty"` // the producer's latest transaction was committed
	StartMillis     int64  `json:"startMs"`             // when the latest transaction began
}

// FenceTimeoutMillis is the transaction timeout that Lockstep sends when it calls InitProducerId for a transactional id in order to end the
// id's transaction. The unusual value distinguishes that call from the start of a new producer.
const FenceTimeoutMillis = 9973

// Txn identifies the transaction that a client's request belongs to, by its transactional id, producer id and epoch. It is used to look up
// what is known about the transaction after a switch or a failover.
type Txn struct {
	TransactionalID string
	ProducerID      int64
	Epoch           int16
	// OwnEpoch means that each of the client's transactions has its own producer epoch, and that the transaction's markers have the next
	// epoch (KIP-890).
	OwnEpoch bool
}

// Outcome says whether a transaction that began on the source reached this cluster before a failover: completely, not at all, or to an
// unknown extent. It decides whether the producer's commit is acknowledged or the producer must abort.
type Outcome uint8

// These are the outcomes of a transaction.
const (
	Unknown   Outcome = iota // the outcome can't be determined, or only a part of the transaction was mirrored
	Committed                // the transaction was committed, and its records were mirrored
	Absent                   // none of the transaction's records was mirrored
)

// TxnHistory summarises what a transactional producer did on the source before a failover, such as whether its last transaction was
// mirrored and whether it was fenced. The proxy uses it to respond to the producer when the new coordinator doesn't know the producer (W5).
type TxnHistory struct {
	Outcome Outcome
	// CommitMissing means that the transaction wrote to some partition for which no commit marker was mirrored.
	CommitMissing bool
	// Fenced means that a batch with the same producer id and a later epoch was written to the source.
	Fenced bool
	// CommitMillis is when the source's brokers committed the transaction, or 0 if no commit marker was mirrored.
	CommitMillis int64
	// TimeoutMillis is the producer's transaction timeout, or 0 if it is not known.
	TimeoutMillis int32
	// ActiveMillis is the last known time at which the source's brokers served the producer, or 0 if none is known.
	ActiveMillis int64
}

// IsSuccessorOf compares two producers with the same transactional id: the producer on the source that h describes, and the producer that
// this cluster's coordinator knows. It reports whether the source's producer is the newer one. The arguments are the transaction start time
// and timeout that this cluster's coordinator reports.
func (h TxnHistory) IsSuccessorOf(startMillis int64, timeoutMillis int32) bool {
	if h.Fenced || h.ActiveMillis == 0 {
		return false
	}
	if startMillis <= 0 { // no transaction has begun since the last InitProducerId
		return timeoutMillis == FenceTimeoutMillis
	}
	return startMillis < h.ActiveMillis
}

// ReconstructTxn works out what happened to a transaction on the source, from the states that all partitions stored at their failover. Each
// state holds the producers' last batches, and what the source's coordinator reported about the producers.
func ReconstructTxn(states iter.Seq[*FailoverState], t Txn) TxnHistory {
	var h TxnHistory
	t.OwnEpoch = t.OwnEpoch || t.commitRaisedEpoch(states)
	var seen, commitMirrored, missing, confirmed, denied bool
	for s := range states {
		p := s.Producers[clientID(t.ProducerID)]
		if p == nil || !p.IsTransactional() {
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
		case last.Kind == Commit && t.endedBy(last) && s.isMirrored(last):
			commitMirrored = true
			h.CommitMillis = max(h.CommitMillis, last.Time)
			// Without KIP-890, a producer's transactions share one epoch, so the marker may belong to an earlier transaction. Two
			// conditions confirm that it belongs to the latest transaction: the coordinator has committed that transaction, and the
			// transaction began no later than the marker.
			if c := p.Coordinator; c != nil && c.Committed && last.Time >= c.StartMillis {
				confirmed = true
			}
		case last.Kind != Abort:
			missing = true
		}
	}
	h.CommitMissing = missing
	switch {
	case !seen || h.Fenced:
		h.Outcome = Unknown
	case !commitMirrored, !t.OwnEpoch && denied && !confirmed:
		h.Outcome = Absent
	case missing, !t.OwnEpoch && (denied || !confirmed):
		// A commit marker was mirrored, but that is not enough. Either another partition lacks its marker, or the marker may belong to an
		// earlier transaction of the producer. Without KIP-890, a producer's transactions share one epoch, so only the source's coordinator
		// could have confirmed that the marker is the latest transaction's.
		h.Outcome = Unknown
	default:
		h.Outcome = Committed
	}
	return h
}

// commitRaisedEpoch reports whether the batches of some partition show that t used KIP-890, in which each commit raises the producer epoch.
// The version of the client's EndTxn request doesn't always show that. A Flink sink that has been restored from a checkpoint repeats its
// commit without using KIP-890.
func (t Txn) commitRaisedEpoch(states iter.Seq[*FailoverState]) bool {
	for s := range states {
		if p := s.Producers[clientID(t.ProducerID)]; p != nil && len(p.Batches) > 1 {
			data := p.Batches[len(p.Batches)-2]
			marker := p.last()
			ownData := data.Kind == Transactional && data.Epoch == t.Epoch
			if ownData && marker.Kind == Commit && marker.Epoch == t.Epoch+1 {
				// The commit marker has the epoch after that of the transaction's batch, which happens only with KIP-890.
				return true
			}
		}
	}
	return false
}

// endedBy reports whether b is a marker with the epoch that this transaction's markers have.
func (t Txn) endedBy(b Batch) bool {
	want := t.Epoch
	if t.OwnEpoch {
		want++
	}
	return b.Kind >= Commit && b.Epoch == want
}
