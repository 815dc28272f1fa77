package zeroloss

import (
	"math"
	"slices"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
)

// Run is a transaction as one partition's log shows it to its owner, the instance that copies the partition. The journal, a topic on the
// destination, knows a transaction by its intent: the entry that a front writes before it passes the EndTxn on. The intent has a [Cover]
// for each partition, which says how far that was copied then.
type Run struct {
	Identity
	First  int64 // the first record that the owner has seen
	Marker int64 // [NoMarker] while it is open
	Commit bool
	Raises bool // the marker has a higher epoch than the records
}

// NoMarker is the offset of a marker that has not come.
const NoMarker = math.MaxInt64

// Index finds the transactions that runs belong to. It is valid only as long as its state does not change.
type Index struct {
	s  *State
	by map[Identity][]named
}

type named struct {
	id string
	*Txn
}

// Index returns an index of the present transactions.
func (s *State) Index() Index {
	x := Index{s, map[Identity][]named{}}
	for id, t := range s.txns {
		x.by[t.Identity] = append(x.by[t.Identity], named{id, t})
	}
	return x
}

// find takes the oldest that fits. A later one covers it too if that has put no record into the partition.
func (x Index) find(k partkey.Key, r Run) (named, bool) {
	for _, t := range x.by[r.Identity] {
		for _, c := range t.Covers {
			if c.Key() == k && r.First < c.End && c.End <= r.Marker {
				return t, true
			}
		}
	}
	return named{}, false
}

// Release says what an owner must do about a run whose marker it has. It may let readers see the run only if free is set.
// Otherwise it appends the step, if there is one, and asks again. Then no partition shows a transaction that a failover would
// leave out of another (Z11).
//
// fresh says that the journal has been read to its end since the marker came. Only that proves that there is no intent.
func (x Index) Release(k partkey.Key, r Run, fresh bool) (free bool, step *Step) {
	t, found := x.find(k, r)
	// A coordinator raises the epoch when it aborts a transaction by itself, as after a timeout.
	abortRaisesEpoch := !r.Commit && r.Raises
	switch all := x.by[r.Identity]; {
	case found && t.Outcome != Undecided:
		return true, nil
	case found && r.Commit:
		return false, &Step{ID: t.id, Identity: r.Identity, Since: x.s.At, Outcome: Committed}
	case found:
		return false, &Step{ID: t.id, Identity: r.Identity, Since: x.s.At, Outcome: Aborted}
	case abortRaisesEpoch && len(all) > 0 && all[len(all)-1].Outcome == Committed:
		// The transaction has timed out before any EndTxn, so the journal doesn't know it. There, the last one of this producer id and
		// epoch has committed. Without an entry for the abort, a producer that sends its commit after a failover would be told that this
		// one has committed (see State.Fate).
		return false, &Step{ID: all[0].id, Identity: r.Identity, Since: x.s.At, Outcome: Aborted, Fenced: true}
	}
	return fresh, nil
}

// Keeps says whether a failover keeps a run that has not been released, or leaves it out. To keep one with an abort marker is to
// keep a hole. end is where the partition's copy ends, and the journal must be sealed and trusted. A commit without an intent has
// not passed a front, and its marker decides.
func (x Index) Keeps(k partkey.Key, r Run, end int64) bool {
	if r.Marker != NoMarker && r.First < x.s.Part(k).MostStable {
		return true // An earlier owner has released it, and the journal may have forgotten it since.
	}

	t, found := x.find(k, r)
	if !found {
		return r.Commit || x.succeeded(k, r)
	}
	for _, c := range t.Covers {
		if c.Key() == k && c.End > end {
			return false // The copy ends below what was safe at the intent, so it may have only a part of the run.
		}
	}
	if t.Outcome == Committed {
		return true // The journal decides for all partitions alike, even if this one's marker has not come.
	}
	// An aborted run whose marker has come is kept as a hole: its offsets stay, without records. Any other run is left out.
	return t.Outcome == Aborted && r.Marker != NoMarker
}

// succeeded reports whether a run's producer has a later transaction in the partition. An aborted run must not count as left out
// then, because that would stand for all its producer's records from there on.
func (x Index) succeeded(k partkey.Key, r Run) bool {
	for _, t := range x.s.txns {
		if t.Producer == r.Producer && slices.ContainsFunc(t.Covers, func(c Cover) bool { return c.Key() == k && c.End > r.Marker }) {
			return true
		}
	}
	return false
}
