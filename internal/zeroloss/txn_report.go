package zeroloss

import (
	"maps"
	"slices"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
)

// These causes apply only to transactions.
const (
	EarlierTxns     Cause = "earlier"    // the destination may still lack transactions that began before the hold, or their offsets
	NotWhole        Cause = "not_whole"  // some topic has lost records, or may have
	FailoverDiffers Cause = "differs"    // the transactions that a partition has kept in the failover differ from the journal's outcomes
	NoOffsets       Cause = "no_offsets" // a group lacks the offsets of its last transaction
)

// Seal is the entry that a failover writes to the zero-loss journal so that all later entries about transactions are ignored. All
// partitions of the failover then agree on which transactions have committed.
type Seal struct {
	Seq  int64 `json:"seq"`           // the sequence number of the failover's switch state, from the destination's ledger
	Lift Lift  `json:"lift,omitzero"` // the lifts that the entry's writer has read
}

func (s *State) applySeal(e *Seal) {
	if e.Seq <= s.Unsealed {
		return
	}
	if s.Sealed == 0 {
		s.ProtectedAtSeal = s.Transactions(LedgerFacts{Lift: e.Lift}).Protected
	}
	s.Sealed = max(s.Sealed, e.Seq)
}

// applyUnseal makes the journal accept entries about transactions again, because the clients are back on the source. seq is the sequence
// number of the switch's state in the destination's ledger. It must be higher than that of the failover which sealed the journal.
func (s *State) applyUnseal(seq int64) {
	if seq > s.Sealed {
		s.Sealed = 0
		s.ProtectedAtSeal = false
		s.Unsealed = max(s.Unsealed, seq)
	}
}

// TxnProtection says, for the status, whether zero_loss protects transactions, and if not, why not. Protected means that a failover would
// keep each transaction completely or not at all. Transactions are protected if Cause is empty.
type TxnProtection struct {
	Protected bool   `json:"protected"`
	Cause     Cause  `json:"cause,omitempty"`
	Front     string `json:"instance,omitempty"` // the id of the front that the cause is about, if any
}

// Transactions returns whether a failover would keep each transaction completely or not at all. It assumes that o and the journal together
// contain every lift that any front has read.
func (s *State) Transactions(o LedgerFacts) TxnProtection {
	switch j := s.newProtectionCheck(o); {
	case !s.Settings.Transactions:
		return TxnProtection{Cause: NotBegun}
	case j.common.Cause != "":
		return TxnProtection{Cause: j.common.Cause, Front: j.common.Front}
	case s.TxnsProtectedFrom < max(s.ActivatedAt, s.CatchUpAfter):
		return TxnProtection{Cause: EarlierTxns}
	}
	return TxnProtection{Protected: true}
}

// TxnProtectionDue reports whether an entry with TxnsProtectedFrom is needed. Before an instance writes that entry, it must check that the
// destination has the transactions and offsets from before the hold.
func (s *State) TxnProtectionDue() bool {
	return s.Settings.Transactions && s.TxnsProtectedFrom < max(s.ActivatedAt, s.CatchUpAfter, s.ForgotAt)
}

// AllHeld reports whether every front holds every topic, and the destination has all records that fronts have released earlier. A topic
// that the source has deleted is ignored, because its copy can never catch up.
func (s *State) AllHeld(o LedgerFacts, deleted func(topic string) bool) bool {
	j := s.newProtectionCheck(o)
	for k, p := range s.Each {
		if !j.checkPartition(p).Protected && !deleted(k.Topic) {
			return false
		}
	}
	return j.common.Cause == "" && s.HoldFrom > 0 && j.minSeen >= s.HoldFrom
}

// HoldsTransactions reports whether the front must record transactions in the zero-loss journal before it responds. That is so if
// zero_loss.transactions is in force and the hold is not lifted. A front that can't use the journal's settings follows those in the
// source's ledger.
func (f FrontState) HoldsTransactions() bool {
	s := f.Journal
	if s.Settings.Transactions && !f.Lift.After(s.EndedLifts) {
		return true
	}
	switch {
	case f.followsJournal():
		// The journal has settings and a status from this front, so it overrides the source's ledger. The journal doesn't require recording
		// now.
		return false
	case f.LedgerSettings == nil || f.Lift.After(f.LedgerSettings.EndedLifts):
		return false // The source's ledger has no zero_loss settings, or the hold is lifted.
	}
	return slices.ContainsFunc(f.LedgerSettings.Settings, func(t Settings) bool { return t.Transactions })
}

// TxnReport is the part of a failover's report that tells the operator whether every transaction was kept completely or not at all.
type TxnReport struct {
	// Whole says that each transaction is either complete on the destination, with its consumer offsets, or is absent and was never
	// acknowledged as committed. If Whole is false, Cause says why this is not certain.
	Whole bool `json:"whole"`
	// Conditional says that Whole may be wrong if the hold was lifted on the source and the lift never reached the destination.
	Conditional bool     `json:"conditional"`
	Cause       Cause    `json:"cause,omitempty"`
	Front       string   `json:"instance,omitempty"`
	Groups      []string `json:"groups,omitempty"` // the groups that lack offsets, if Cause is NoOffsets
}

// ReportTransactions adds the part about transactions to r, the result of [State.Report]. The failover must already have written its
// [Seal]. ReportTransactions checks that the partitions and the groups' offsets really match the journal, instead of assuming it.
// groupReached reports whether a group's committed offset on the destination is at least the given one.
func (s *State) ReportTransactions(
	r *Report,
	o LedgerFacts,
	claim int64,
	kept func(partkey.Key) *KeptPartition,
	groupReached func(GroupOffset) bool,
) {
	t := &TxnReport{}
	protection := s.Transactions(o)
	fullyReported := s.AllFrontsReported(o, claim) && s.ForgotAt <= s.TxnsProtectedFrom
	for _, group := range slices.Sorted(maps.Keys(s.Groups)) {
		if s.ProtectedAtSeal && slices.ContainsFunc(s.Groups[group], func(o GroupOffset) bool { return s.Covers(o.Topic) && !groupReached(o) }) {
			t.Groups = append(t.Groups, group)
		}
	}
	r.Transactions = t
	switch {
	case !protection.Protected:
		t.Cause = protection.Cause
		t.Front = protection.Front
	case !s.ProtectedAtSeal:
		t.Cause = EarlierTxns
	case !fullyReported && s.Settings.GoOn:
		t.Cause = MayGoOn
	case len(r.Lost)+len(r.Unknown) > 0:
		t.Cause = NotWhole
	case !s.matchesFailover(kept):
		t.Cause = FailoverDiffers
	case len(t.Groups) > 0:
		t.Cause = NoOffsets
	default:
		t.Whole = true
		t.Conditional = !fullyReported || r.Conditional
		r.Undecided = nil
	}
}

// matchesFailover reports whether the failed-over partitions contain all transactions that the journal lists as committed, and none that it
// lists as undecided.
func (s *State) matchesFailover(kept func(partkey.Key) *KeptPartition) bool {
	for k := range s.Each {
		if has := kept(k); has == nil || has.Torn {
			return false
		}
	}
	for _, t := range s.txns {
		for _, c := range t.Locations {
			if t.Outcome == Aborted || !s.awaitsMarker(t, c) {
				continue
			}
			has := kept(c.Key())
			if has == nil || has.End < c.End {
				return false
			}
			out := slices.ContainsFunc(has.Open, func(o epoch.Txn) bool { return o.Producer == t.Producer && o.First < c.End })
			if out != (t.Outcome == Undecided) {
				return false
			}
		}
	}
	return true
}

// FailoverOutcome says whether a failover has kept a producer's last transaction. A front uses it to respond when the producer repeats its
// commit after the failover.
type FailoverOutcome uint8

// These are the values of a FailoverOutcome.
const (
	TxnNotRecorded   FailoverOutcome = iota // the journal has no usable entry for the transaction
	TxnKept                                 // the destination has the whole transaction
	TxnAbsent                               // the destination has nothing of the transaction
	TxnUncertain                            // the transaction may have been kept or left out
	TxnJournalUnread                        // the journal has not been read yet
)

// FailoverOutcome returns what the failover has done with a producer's last transaction. ownEpoch says that no other transaction has the
// same producer id and epoch (KIP-890). leftOut describes the transactions of this producer id and epoch that the failover has left out. It
// has their first offsets, by partition.
func (s *State) FailoverOutcome(id string, who Identity, ownEpoch bool, leftOut map[partkey.Key][]int64) FailoverOutcome {
	if s.Sealed == 0 || !s.ProtectedAtSeal {
		return TxnNotRecorded
	}
	var all []Txn
	if p := s.Producers[id]; p != nil {
		all = p.Txns
	}
	var last *Txn
	for i := range all {
		if all[i].Identity == who {
			last = &all[i]
		}
	}
	switch {
	case last == nil && len(leftOut) == 0:
		return TxnNotRecorded
	case last == nil, last.Outcome != Committed:
		return TxnAbsent
	}
	outcome := TxnKept
	if !ownEpoch && s.Settings.GoOn { // With go_on, a later transaction may have passed without any journal entry.
		outcome = TxnUncertain
	}
	for k, firsts := range leftOut {
		for _, first := range firsts {
			i := slices.IndexFunc(all, func(t Txn) bool {
				return slices.ContainsFunc(t.Locations, func(c TxnLocation) bool { return c.Key() == k && first < c.End })
			})
			if i < 0 && !ownEpoch { // The producer has begun its next transaction, and that one was left out.
				return TxnAbsent
			}
			if i >= 0 && all[i].Outcome == Committed {
				outcome = TxnUncertain
			}
		}
	}
	return outcome
}
