package zeroloss

import (
	"math"
	"slices"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
)

// LoggedTxn is one transaction as it appears in a single partition's log: its producer, its first offset and its marker. The instance that
// mirrors the partition looks it up in the zero-loss journal, to decide when consumers may see its records and whether a failover keeps
// them.
type LoggedTxn struct {
	Identity
	First       int64 // the offset of the transaction's first record that the mirror has fetched
	Marker      int64 // the offset of the marker, or [NoMarker] while the transaction is open
	Commit      bool
	RaisesEpoch bool // the marker has a higher producer epoch than the records
}

// NoMarker stands in for the offset of a transaction marker that has not been fetched yet.
const NoMarker = math.MaxInt64

// TxnIndex is an index of the zero-loss journal's transactions by producer id and epoch. The mirror uses it to find the recorded outcome of
// a transaction that it has fetched from a partition. The index is valid only as long as its [State] doesn't change.
type TxnIndex struct {
	s  *State
	by map[Identity][]txnWithID
}

// txnWithID is a transaction from the zero-loss journal together with its transactional id. It is an element of a [TxnIndex].
type txnWithID struct {
	id string
	*Txn
}

// Index returns an index of the transactions that the state contains now.
func (s *State) Index() TxnIndex {
	x := TxnIndex{s, map[Identity][]txnWithID{}}
	for id, t := range s.txns {
		x.by[t.Identity] = append(x.by[t.Identity], txnWithID{id, t})
	}
	return x
}

// find returns the journal's entry for r. If several transactions match, find returns the oldest. A later transaction matches too if it has
// written no record to the partition.
func (x TxnIndex) find(k partkey.Key, r LoggedTxn) (txnWithID, bool) {
	for _, t := range x.by[r.Identity] {
		for _, c := range t.Locations {
			if c.Key() == k && r.First < c.End && c.End <= r.Marker {
				return t, true
			}
		}
	}
	return txnWithID{}, false
}

// Release decides whether consumers of the copy may see r, a transaction whose marker the mirror has fetched. They may only if free is
// true. Otherwise the caller must append any returned step to the journal, and call Release again. So no partition shows a transaction that
// a failover would leave out of another partition (Z11).
//
// fresh says that the journal has been read to its end since the marker was fetched. Without fresh, a transaction that is missing from the
// index may still have an unread entry in the journal.
func (x TxnIndex) Release(k partkey.Key, r LoggedTxn, fresh bool) (free bool, step *TxnStep) {
	t, found := x.find(k, r)
	// A coordinator raises the epoch when it aborts a transaction by itself, as after a timeout.
	abortRaisesEpoch := !r.Commit && r.RaisesEpoch
	switch all := x.by[r.Identity]; {
	case found && t.Outcome != Undecided:
		return true, nil
	case found && r.Commit:
		return false, &TxnStep{ID: t.id, Identity: r.Identity, Since: x.s.At, Outcome: Committed}
	case found:
		return false, &TxnStep{ID: t.id, Identity: r.Identity, Since: x.s.At, Outcome: Aborted}
	case abortRaisesEpoch && len(all) > 0 && all[len(all)-1].Outcome == Committed:
		// The transaction has timed out before any EndTxn, so the journal has no entry for it. The journal's last transaction with this
		// producer id and epoch has committed. So record the abort. Otherwise, if the producer sent its commit after a failover, the front
		// would report success (see State.FailoverOutcome).
		return false, &TxnStep{ID: all[0].id, Identity: r.Identity, Since: x.s.At, Outcome: Aborted, Fenced: true}
	}
	return fresh, nil
}

// Keeps reports whether a failover keeps r, a transaction that consumers of the copy have not seen yet. Keeping an aborted transaction
// means keeping its offsets as a hole. A committed transaction without an entry in the journal has bypassed the fronts, and is kept because
// of its marker.
//
// end is the offset at which the partition's copy ends. The failover must have written its [Seal], and [State].ProtectedAtSeal must be set.
func (x TxnIndex) Keeps(k partkey.Key, r LoggedTxn, end int64) bool {
	if r.Marker != NoMarker && r.First < x.s.Part(k).MaxStable {
		// The instance that mirrored the partition before has already shown the transaction, and the journal may have forgotten it since.
		return true
	}

	t, found := x.find(k, r)
	if !found {
		return r.Commit || x.hasLaterTxn(k, r)
	}
	for _, c := range t.Locations {
		if c.Key() == k && c.End > end {
			// The copy ends below the offset that it had reached when the EndTxn was announced, so it may have only a part of the
			// transaction.
			return false
		}
	}
	if t.Outcome == Committed {
		return true // The journal's outcome applies to all partitions alike, even if this partition's marker has not been fetched.
	}
	// An aborted transaction whose marker has been fetched is kept as a hole: its offsets stay, without records. Any other transaction is
	// left out.
	return t.Outcome == Aborted && r.Marker != NoMarker
}

// hasLaterTxn reports whether r's producer has a later transaction in the partition. If so, the failover must keep an aborted r as a hole.
// Leaving r out would also leave out all later records of the producer.
func (x TxnIndex) hasLaterTxn(k partkey.Key, r LoggedTxn) bool {
	for _, t := range x.s.txns {
		if t.Producer == r.Producer && slices.ContainsFunc(t.Locations, func(c TxnLocation) bool { return c.Key() == k && c.End > r.Marker }) {
			return true
		}
	}
	return false
}
