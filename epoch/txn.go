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
	// LeftOut lists the transactions that were open at the failover, oldest first. The mirror copies only committed records, so it left
	// their records out, even those below the last mirrored offset. The source may have committed them since.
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

// LeftOut returns the transactions that were not copied because they were open at the failover, oldest first. It includes only those that
// began below p.LMO, the offset at which the copy ends.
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
	// spanning says that even a transaction that was mirrored may have ended differently on the two clusters. Either the copy ended in the
	// middle of a transaction, or this cluster has since lost mirrored offsets in an unclean election. The lost offsets may have included
	// transaction markers.
	spanning := same < pair.LMO || pair.Part()
	switch {
	case holder != HeldBySource || !a.Transactions:
		// The transactions in leftOut were open at the last failover, so only one cluster has their records. The outcome of a transaction
		// can be looked up only in the local log, and only if the caller supports that. That is not possible here, so assume the worst:
		// they have all committed, and the logs differ from the first one on.
		if len(leftOut) > 0 {
			t = min(t, leftOut[0].First)
		}
	case len(leftOut) > 0 && t < same && !a.Aborted:
		// A transaction is still open on this cluster, and would force the truncation down to its first offset. It may be one of those in
		// leftOut, which the other cluster never got. If such a transaction is aborted, neither cluster shows its records, and it needs no
		// truncation.
		return 0, AlignStep{Do: AlignAbort, Pair: pair}
	case a.Agreed != nil:
		t = min(t, *a.Agreed)
	case len(leftOut) > 0 || spanning:
		// A transaction may have ended differently on the two clusters, and the log must then be truncated below its first record.
		return 0, AlignStep{Do: AlignTxns, T: same, Pair: pair, Spanning: spanning}
	}
	return t, AlignStep{}
}
