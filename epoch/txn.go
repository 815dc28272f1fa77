package epoch

// Txn names a transaction in one partition of the source.
type Txn struct {
	Producer int64 `json:"producer"` // its producer id
	First    int64 `json:"first"`    // the offset of its first record
}

// Unsettled describes the transactions below the LMO whose outcome a stop could not know (R6). It never changes once a
// [Pair] points to it.
type Unsettled struct {
	// LeftOut are the transactions that were open, oldest first. The stopped log
	// lacks their records, and the source may have committed them since.
	LeftOut []Txn `json:"left,omitempty"`
	// Part says that a transaction which began earlier may reach beyond the LMO.
	Part bool `json:"part,omitempty"`
}

func unsettled(leftOut []Txn, part bool) *Unsettled {
	if len(leftOut) == 0 && !part {
		return nil
	}
	return &Unsettled{LeftOut: leftOut, Part: part}
}

// LeftOut returns the transactions below the LMO that only the other log has,
// oldest first.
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

// Part reports whether the log that holds the pair may have a transaction in part.
func (p Pair) Part() bool { return p.Unsettled != nil && p.Unsettled.Part }

// agreed returns the offset below which both logs agree on every transaction (R7). It is at most same, below which they
// share offsets and epochs. If agreed needs an answer first, it returns the step that gets it.
func (a *Alignment) agreed(pair Pair, holder PairHolder, same int64) (int64, AlignStep) {
	t := min(same, a.Local.LSO)
	leftOut := pair.LeftOut()
	// An unclean election may have removed markers on which the other log relied.
	spanning := same < pair.LMO || pair.Part()
	switch {
	case holder != HeldBySource || !a.Transactions:
		// The transactions that were left out lie in the source's log, or the caller can't look them up in this one.
		// Without a look at the log, every transaction may have committed.
		if len(leftOut) > 0 {
			t = min(t, leftOut[0].First)
		}
	case len(leftOut) > 0 && t < same && !a.Aborted:
		// An open transaction lowers the cut. If the stop has left it out, an abort makes both logs agree on it.
		return 0, AlignStep{Do: AlignAbort, Pair: pair}
	case a.Agreed != nil:
		t = min(t, *a.Agreed)
	case len(leftOut) > 0 || spanning:
		// A transaction may have ended differently on the two clusters, and the cut must then lie below its first record.
		return 0, AlignStep{Do: AlignTxns, T: same, Pair: pair, Spanning: spanning}
	}
	return t, AlignStep{}
}
