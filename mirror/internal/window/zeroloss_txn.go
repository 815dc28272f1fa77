package window

import (
	"cmp"
	"slices"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

// Where zero_loss protects transactions, a marker is not enough to release one. All its partitions must come to the same
// decision at a failover, so the journal has to know the outcome first (Z11).

// Ended returns the transactions that wait for nothing but [Window.Release]. It accepts nil.
func (w *Window) Ended() []zeroloss.Run {
	if w == nil {
		return nil
	}
	return slices.Clone(w.txns.ended)
}

// Waits reports whether Ended would return any. It accepts nil.
func (w *Window) Waits() bool { return w != nil && len(w.txns.ended) > 0 }

// Release lets readers see some of those.
func (w *Window) Release(runs []zeroloss.Run) {
	free := make(map[zeroloss.Run]bool, len(runs))
	for _, r := range runs {
		free[r] = true
	}
	w.txns.ended = slices.DeleteFunc(w.txns.ended, func(r zeroloss.Run) bool { return free[r] })
}

// Settle keeps or leaves out each transaction that is not released, with or without its marker. The window must take no answer
// afterwards.
func (w *Window) Settle(keeps func(r zeroloss.Run, end int64) bool) {
	x := &w.txns
	for id, t := range x.open {
		run := zeroloss.Run{Identity: zeroloss.Identity{Producer: id, Epoch: t.epoch}, First: t.first, Marker: zeroloss.NoMarker}
		if keeps(run, w.end) {
			delete(x.open, id)
		}
	}
	for _, r := range x.ended {
		if keeps(r, w.end) {
			continue
		}
		// An aborted one is named too. Its producer may not know of that, and must not be told that it has committed.
		x.dropped = append(x.dropped, epoch.Txn{Producer: r.Producer, First: r.First})
		if r.Commit {
			x.aborted[r.Producer] = append(x.aborted[r.Producer], offsets{r.First, r.Marker})
			slices.SortFunc(x.aborted[r.Producer], func(a, b offsets) int { return cmp.Compare(a.from, b.from) })
		}
	}
	x.ended = nil
	w.settled = true
}

// Settled reports whether Settle has been called.
func (w *Window) Settled() bool { return w.settled }

// firstEnded is the first record that waits for its release, or limit if that is lower.
func (x *txns) firstEnded(limit int64) int64 {
	for _, r := range x.ended {
		limit = min(limit, r.First)
	}
	return limit
}
