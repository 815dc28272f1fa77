package txnbuffer

import (
	"cmp"
	"slices"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

// When zero_loss protects transactions, a fetched marker is not enough to release a transaction's records. At a failover, all partitions of
// the transaction must make the same decision about keeping it. So the transaction's outcome must first be stored in the zero-loss journal
// (Z11).

// Unreleased returns the transactions that have ended, and wait only for [Buffer.Release]. w may be nil.
func (w *Buffer) Unreleased() []zeroloss.LoggedTxn {
	if w == nil {
		return nil
	}
	return slices.Clone(w.txns.unreleased)
}

// HasUnreleased reports whether Unreleased would return any transaction. w may be nil.
func (w *Buffer) HasUnreleased() bool { return w != nil && len(w.txns.unreleased) > 0 }

// Release allows consumers to see the given transactions, which [Buffer.Unreleased] has returned.
func (w *Buffer) Release(txns []zeroloss.LoggedTxn) {
	free := make(map[zeroloss.LoggedTxn]bool, len(txns))
	for _, r := range txns {
		free[r] = true
	}
	w.txns.unreleased = slices.DeleteFunc(w.txns.unreleased, func(r zeroloss.LoggedTxn) bool { return free[r] })
}

// ResolveTxns decides at a failover which of the pending transactions are kept. A transaction is pending if it is open, or if it has ended
// and still waits for [Buffer.Release]. It is kept if the given function returns true, and is otherwise discarded. [Buffer.Add] must not be
// called afterwards.
func (w *Buffer) ResolveTxns(keeps func(r zeroloss.LoggedTxn, end int64) bool) {
	x := &w.txns
	for id, t := range x.open {
		txn := zeroloss.LoggedTxn{Identity: zeroloss.Identity{Producer: id, Epoch: t.epoch}, First: t.first, Marker: zeroloss.NoMarker}
		if keeps(txn, w.end) {
			delete(x.open, id)
		}
	}
	for _, r := range x.unreleased {
		if keeps(r, w.end) {
			continue
		}
		// The failover stores this list, so that the producers on it are not told that their transactions have committed. An aborted
		// transaction is listed too, because its producer may not know about the abort.
		x.dropped = append(x.dropped, epoch.Txn{Producer: r.Producer, First: r.First})
		if r.Commit {
			x.aborted[r.Producer] = append(x.aborted[r.Producer], offsetRange{r.First, r.Marker})
			slices.SortFunc(x.aborted[r.Producer], func(a, b offsetRange) int { return cmp.Compare(a.from, b.from) })
		}
	}
	x.unreleased = nil
	w.txnsResolved = true
}

// TxnsResolved reports whether ResolveTxns has been called.
func (w *Buffer) TxnsResolved() bool { return w.txnsResolved }

// firstUnreleased returns the offset of the first record whose transaction has ended, but still waits for [Buffer.Release]. It returns
// limit if limit is lower.
func (x *txnTracker) firstUnreleased(limit int64) int64 {
	for _, r := range x.unreleased {
		limit = min(limit, r.First)
	}
	return limit
}
