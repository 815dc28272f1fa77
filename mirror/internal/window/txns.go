package window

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

// txns knows what became of the transactions in a window, by producer id. A
// producer has at most one open transaction in a partition.
type txns struct {
	open    map[int64]openTxn
	aborted map[int64][]offsets // in the order of the log

	gated   bool           // a marker releases nothing by itself (zeroloss_txn.go)
	ended   []zeroloss.Run // those that wait for their release
	dropped []epoch.Txn    // those of them that a failover has left out
}

type openTxn struct {
	first int64
	epoch int16 // the producer's
	// undecided is the first record that a READ_COMMITTED answer did not vouch for,
	// or math.MaxInt64. Only the marker tells what became of the records from there on.
	undecided int64
	forced    bool // the records below undecided are shown without the marker
}

// held is the first record that must not be shown yet.
func (t openTxn) held() int64 {
	if t.forced {
		return t.undecided
	}
	return t.first
}

type offsets struct{ from, to int64 }

// note takes in the next batch. committed says that the source vouches for it.
func (x *txns) note(b protocol.Batch, committed bool) {
	if !b.IsTransactional() {
		return
	}
	if x.open == nil {
		x.open = map[int64]openTxn{}
		x.aborted = map[int64][]offsets{}
	}
	id := b.ProducerID()
	base := b.BaseOffset()
	t, begun := x.open[id]
	switch {
	case b.IsControl():
		if begun && t.undecided < base && !b.IsCommitMarker() {
			x.aborted[id] = append(x.aborted[id], offsets{t.undecided, base})
		}
		if begun && x.gated && !t.forced {
			who := zeroloss.Identity{Producer: id, Epoch: t.epoch}
			x.ended = append(x.ended, zeroloss.Run{
				Identity: who,
				First:    t.first,
				Marker:   base,
				Commit:   b.IsCommitMarker(),
				Raises:   b.ProducerEpoch() > t.epoch,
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

// othersOpen reports whether another producer than this one has an open transaction.
func (x *txns) othersOpen(producer int64) bool {
	_, own := x.open[producer]
	// This producer has at most one open transaction. So of several, one is another's, and a single one is unless it is its own.
	return len(x.open) > 1 || (len(x.open) == 1 && !own)
}

// hides reports whether a batch's records are aborted or held back.
func (x *txns) hides(b protocol.Batch) bool {
	if !b.IsTransactional() || b.IsControl() {
		return false
	}
	base := b.BaseOffset()
	if t, ok := x.open[b.ProducerID()]; ok && base >= t.held() {
		return true
	}
	list := x.aborted[b.ProducerID()]
	i := sort.Search(len(list), func(i int) bool { return list[i].to > base })
	return i < len(list) && list[i].from <= base
}

// firstHeld is the first record that must not be shown, or limit if that is lower.
func (x *txns) firstHeld(limit int64) int64 {
	for _, t := range x.open {
		limit = min(limit, t.held())
	}
	return limit
}

func (x *txns) undecidedBelow(offset int64) bool {
	for _, t := range x.open {
		if t.undecided < offset {
			return true
		}
	}
	return false
}

// closeBelow ends the committed transactions that began below an offset. What
// their producers wrote undecided since then is another transaction.
func (x *txns) closeBelow(offset int64) {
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

func (x *txns) force() {
	for id, t := range x.open {
		t.forced = t.first < t.undecided
		x.open[id] = t
	}
}

func (x *txns) anyForced() bool {
	for _, t := range x.open {
		if t.forced {
			return true
		}
	}
	return false
}

func (x *txns) forgetBelow(offset int64) {
	for id, list := range x.aborted {
		for len(list) > 0 && list[0].to <= offset {
			list = list[1:]
		}
		x.aborted[id] = list
	}
	maps.DeleteFunc(x.aborted, func(_ int64, list []offsets) bool { return len(list) == 0 })
}

func (x *txns) list() []epoch.Txn {
	out := slices.Clone(x.dropped)
	for id, t := range x.open {
		if t.held() < math.MaxInt64 {
			out = append(out, epoch.Txn{Producer: id, First: t.held()})
		}
	}
	slices.SortFunc(out, func(a, b epoch.Txn) int { return cmp.Compare(a.First, b.First) })
	return out
}
