package txnbuffer

import (
	"cmp"
	"maps"
	"math"
	"slices"
	"sort"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// txnTracker tracks which of the source's transactions in a [Buffer] are open and which are aborted, so that only committed records are
// copied. It identifies a transaction by its producer id, because a producer has at most one open transaction in a partition.
type txnTracker struct {
	open    map[int64]openTxn
	aborted map[int64][]offsetRange // the aborted offsets of each producer, in log order

	needsRelease bool                 // an ended transaction waits for Buffer.Release (zeroloss_txn.go)
	unreleased   []zeroloss.LoggedTxn // ended transactions that wait for Buffer.Release
	dropped      []epoch.Txn          // unreleased transactions that a failover has discarded
}

// openTxn is a transaction on the source whose commit or abort marker the mirror has not fetched yet. It determines the offset from which
// records must wait before they are copied.
type openTxn struct {
	first int64
	epoch int16 // the producer epoch
	// undecided is the offset of the transaction's first record that is not yet known to be committed, or math.MaxInt64. A transaction can
	// be committed on the source before the mirror has fetched its marker. Records that came in a READ_COMMITTED response are then known to
	// be committed. For the other records, only the marker shows the outcome.
	undecided int64
	forced    bool // the records below undecided are copied without waiting for the marker
}

// firstWithheld returns the offset of the transaction's first record that clients must not see yet.
func (t openTxn) firstWithheld() int64 {
	if t.forced {
		return t.undecided
	}
	return t.first
}

// offsetRange is a range [from, to) of source offsets in which a producer's records are aborted, and must not be copied.
type offsetRange struct{ from, to int64 }

// observe updates the transactions' states with the next batch. committed is true if a READ_COMMITTED response has shown that the batch is
// committed.
func (x *txnTracker) observe(b protocol.Batch, committed bool) {
	if !b.IsTransactional() {
		return
	}
	if x.open == nil {
		x.open = map[int64]openTxn{}
		x.aborted = map[int64][]offsetRange{}
	}
	id := b.ProducerID()
	base := b.BaseOffset()
	t, begun := x.open[id]
	switch {
	case b.IsControl():
		if begun && t.undecided < base && !b.IsCommitMarker() {
			x.aborted[id] = append(x.aborted[id], offsetRange{t.undecided, base})
		}
		if begun && x.needsRelease && !t.forced {
			who := zeroloss.Identity{Producer: id, Epoch: t.epoch}
			x.unreleased = append(x.unreleased, zeroloss.LoggedTxn{
				Identity:    who,
				First:       t.first,
				Marker:      base,
				Commit:      b.IsCommitMarker(),
				RaisesEpoch: b.ProducerEpoch() > t.epoch,
			})
		}
		delete(x.open, id)
	case b.NumRecords() > 0:
		if !begun {
			t = openTxn{first: base, epoch: b.ProducerEpoch(), undecided: math.MaxInt64}
		}
		if !committed {
			t.undecided = min(t.undecided, base)
		}
		x.open[id] = t
	}
}

// othersOpen reports whether any producer other than the given one has an open transaction.
func (x *txnTracker) othersOpen(producer int64) bool {
	_, own := x.open[producer]
	// A producer has at most one open transaction. So if several transactions are open, at least one belongs to another producer.
	return len(x.open) > 1 || (len(x.open) == 1 && !own)
}

// hides reports whether a batch's records must not be copied, because their transaction is aborted or still open.
func (x *txnTracker) hides(b protocol.Batch) bool {
	if !b.IsTransactional() || b.IsControl() {
		return false
	}
	base := b.BaseOffset()
	if t, ok := x.open[b.ProducerID()]; ok && base >= t.firstWithheld() {
		return true
	}
	list := x.aborted[b.ProducerID()]
	i := sort.Search(len(list), func(i int) bool { return list[i].to > base })
	return i < len(list) && list[i].from <= base
}

// firstWithheld returns the lowest offset that clients must not see because of an open transaction, or limit if limit is lower.
func (x *txnTracker) firstWithheld(limit int64) int64 {
	for _, t := range x.open {
		limit = min(limit, t.firstWithheld())
	}
	return limit
}

func (x *txnTracker) undecidedBelow(offset int64) bool {
	for _, t := range x.open {
		if t.undecided < offset {
			return true
		}
	}
	return false
}

// closeBelow ends the open transactions that began below offset, which the caller knows to be committed. A producer may also have later
// records whose outcome is unknown. Those records become a new open transaction.
func (x *txnTracker) closeBelow(offset int64) {
	for id, t := range x.open {
		switch {
		case t.first >= offset:
		case t.undecided == math.MaxInt64:
			delete(x.open, id)
		default:
			x.open[id] = openTxn{first: t.undecided, epoch: t.epoch, undecided: t.undecided}
		}
	}
}

func (x *txnTracker) force() {
	for id, t := range x.open {
		t.forced = t.first < t.undecided
		x.open[id] = t
	}
}

func (x *txnTracker) anyForced() bool {
	for _, t := range x.open {
		if t.forced {
			return true
		}
	}
	return false
}

func (x *txnTracker) forgetBelow(offset int64) {
	for id, list := range x.aborted {
		for len(list) > 0 && list[0].to <= offset {
			list = list[1:]
		}
		x.aborted[id] = list
	}
	maps.DeleteFunc(x.aborted, func(_ int64, list []offsetRange) bool { return len(list) == 0 })
}

func (x *txnTracker) list() []epoch.Txn {
	out := slices.Clone(x.dropped)
	for id, t := range x.open {
		if t.firstWithheld() < math.MaxInt64 {
			out = append(out, epoch.Txn{Producer: id, First: t.firstWithheld()})
		}
	}
	slices.SortFunc(out, func(a, b epoch.Txn) int { return cmp.Compare(a.First, b.First) })
	return out
}
