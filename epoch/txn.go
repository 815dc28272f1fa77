package epoch

// Txn identifies a transaction in one partition of the source, by its producer id and first offset. A failover stores one for each
// transaction that was still open.
type Txn struct {
	Producer int64 `json:"producer"` // the transaction's producer id
	First    int64 `json:"first"`    // the offset of the transaction's first record
}

// Unsettled describes the source's transactions whose outcome was unknown when a partition was failed over (R6). It is stored with the last
// mirrored offset, so that a failback can truncate the transactions on which the two clusters differ. An Unsettled must not be changed once
// a [Pair] points to it.
type Unsettled struct {
	// LeftOut lists the transactions that were open at the failover, oldest first. The copy doesn't have their records, and the source may
	// have committed them since.
	LeftOut []Txn `json:"left,omitempty"`
	// Part says that the copy may have only part of a transaction, which continues beyond the last mirrored offset.
	Part bool `json:"part,omitempty"`
}

func newUnsettled(leftOut []Txn, part bool) *Unsettled {
	if len(leftOut) == 0 && !part {
		return nil
	}
	return &Unsettled{LeftOut: leftOut, Part: part}
}

// LeftOut returns the transactions that began below p.LMO but were not copied, because they were open at the failover. The oldest comes
// first.
func (p Pair) LeftOut() []Txn {
	if p.Unsettled == nil {
		return nil
	}
	txns := p.Unsettled.LeftOut
	for len(txns) > 0 && txns[len(txns)-1].First >= p.LMO {
		txns = txns[:len(txns)-1]
	}
	return txns
}

// Part reports whether the copy may have ended in the middle of a transaction at the failover.
func (p Pair) Part() bool { return p.Unsettled != nil && p.Unsettled.Part }

// agreedOffset returns the offset below which both clusters' logs agree on every transaction (R7). The result is at most same, the offset
// below which the logs have the same offsets and epochs. If agreedOffset needs more information, it returns the step that provides it.
func (a *Alignment) agreedOffset(pair Pair, holder PairHolder, same int64) (int64, AlignStep) {
	t := min(same, a.Local.LSO)
	leftOut := pair.LeftOut()
	// An unclean election may have removed transaction markers from the local log, after the other cluster had mirrored these transactions
	// as ended.
	spanning := same < pair.LMO || pair.Part()
	switch {
	case holder != HeldBySource || !a.Transactions:
		// The failover did not copy the transactions that were still open. Their outcome can't be looked up: either it is in the source's
		// log, or the caller doesn't support the look-up. So assume that each of them has committed.
		if len(leftOut) > 0 {
			t = min(t, leftOut[0].First)
		}
	case len(leftOut) > 0 && t < same && !a.Aborted:
		// A transaction is open in the local log, which lowers the truncation offset. The other cluster may not have copied that
		// transaction before its failover. In that case, aborting the transaction makes both logs agree.
		return 0, AlignStep{Do: AlignAbort, Pair: pair}
	case a.Agreed != nil:
		t = min(t, *a.Agreed)
	case len(leftOut) > 0 || spanning:
		// A transaction may have ended differently on the two clusters, and the log must then be truncated below its first record.
		return 0, AlignStep{Do: AlignTxns, T: same, Pair: pair, Spanning: spanning}
	}
	return t, AlignStep{}
}
