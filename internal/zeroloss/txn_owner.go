package zeroloss

import (
	"math"
	"slices"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
)

// LoggedTxn is one transaction as it appears in a single partition's log: its producer, its first offset and its marker. The mirror uses
// these to find the outcome that a front has recorded for the transaction. That outcome decides when consumers may see the records, and
// whether a failover keeps them.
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

// Index returns an index of all transactions in s, by producer id and epoch.
func (s *State) Index() TxnIndex {
	x := TxnIndex{s, map[Identity][]txnWithID{}}
	for id, t := range s.txns {
		x.by[t.Identity] = append(x.by[t.Identity], txnWithID{id, t})
	}
	return x
}

// find returns the recorded transaction that corresponds to r. A transaction matches if it has r's producer id and epoch, and its
// [TxnLocation] lies between r's first record and r's marker. The producer's next transaction can have the same location, if it has written
// nothing to the partition. So find returns the oldest match.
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

// Release reports whether consumers of the copy may see r, a transaction whose marker the mirror has fetched. The transaction's outcome
// must first be in the zero-loss journal, by which a failover keeps or drops transactions. Otherwise one partition could show a transaction
// that a failover drops from another (Z11). If Release returns a step, the caller must append it to the journal, and call Release again.
//
// A transaction without any entry in the journal may be shown, but only if fresh is true. The caller sets fresh if it has read the journal
// to its end since the marker was fetched.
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
		// The transaction has timed out before any EndTxn, so the journal has no entry for it. The newest entry with this producer id and
		// epoch is therefore an earlier transaction, which has committed. If the producer sent its commit after a failover, the front would
		// find that entry and report success (see State.FailoverOutcome). So record the abort.
		return false, &TxnStep{ID: all[0].id, Identity: r.Identity, Since: x.s.At, Outcome: Aborted, Fenced: true}
	}
	return fresh, nil
}

// Keeps reports whether a failover adds r to the destination's log. r is a transaction that consumers of the copy have not seen yet, and
// end is the offset at which the copy ends. An aborted transaction that is kept takes up its offsets, but has no records. A committed
// transaction that no front has recorded has bypassed the fronts, and is kept.
//
// The recorded outcomes must be final: the failover must have written its [Seal], and [State].ProtectedAtSeal must be set.
func (x TxnIndex) Keeps(k partkey.Key, r LoggedTxn, end int64) bool {
	if r.Marker != NoMarker && r.First < x.s.Part(k).MaxStable {
		// A previous mirroring instance has already let consumers see this transaction. Its entry may have been removed since.
		return true
	}

	t, found := x.find(k, r)
	if !found {
		return r.Commit || x.hasLaterTxn(k, r)
	}
	for _, c := range t.Locations {
		if c.Key() == k && c.End > end {
			// The copy is shorter than it was reported to be when the producer sent its EndTxn. So the copy may have only a part of the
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

// hasLaterTxn reports whether r's producer has a later transaction in the partition. When a failover drops a transaction, it also drops all
// later records of the same producer. So if there is a later transaction, an aborted r must count as kept, although r has no records to
// show.
func (x TxnIndex) hasLaterTxn(k partkey.Key, r LoggedTxn) bool {
	for _, t := range x.s.txns {
		if t.Producer == r.Producer && slices.ContainsFunc(t.Locations, func(c TxnLocation) bool { return c.Key() == k && c.End > r.Marker }) {
			return true
		}
	}
	return false
}
