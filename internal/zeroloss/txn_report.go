package zeroloss

import (
	"maps"
	"slices"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
)

// These causes apply only to transactions.
const (
	// some transactions began before zero_loss was in force, and the destination may still lack their records or consumer offsets
	EarlierTxns Cause = "earlier"
	NotWhole    Cause = "not_whole" // some topic has lost records, or may have
	// a partition may lack a transaction that is recorded as committed, or may have one whose outcome is not recorded
	FailoverDiffers Cause = "differs"
	NoOffsets       Cause = "no_offsets" // a group lacks the offsets of its last transaction
)

// Seal is the entry that a failover writes to the zero-loss journal so that all later entries about transactions are ignored. All
// partitions of the failover then agree on which transactions have committed.
type Seal struct {
	// identifies the failover: the sequence number that the destination's ledger has for the `switch`
	Seq  int64 `json:"seq"`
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

// applyUnseal makes s accept entries about transactions again, because the clients are back on the source. A failover had blocked such
// entries with a [Seal]. seq is the sequence number of the switch state in the destination's ledger. If seq is not higher than the Seal's
// number, the call changes nothing.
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

// Transactions reports whether transactions are protected, which means that a failover would tear none of them apart. If a front knows of a
// lift that is in neither o nor s, the result may be wrong.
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

// TxnProtectionDue reports whether an instance must still declare that transactions are protected, by writing [Entry].TxnsProtectedFrom.
// Some transactions may have begun before zero_loss was in force. The instance must first check that the destination has their records and
// consumer offsets.
func (s *State) TxnProtectionDue() bool {
	return s.Settings.Transactions && s.TxnsProtectedFrom < max(s.ActivatedAt, s.CatchUpAfter, s.ForgotAt)
}

// AllHeld reports whether the hold is fully in effect. Every front must hold the responses for every selected topic. The destination must
// also have all records that fronts acknowledged or showed before the hold began. A topic that the source has deleted is ignored, because
// its copy can never catch up.
func (s *State) AllHeld(o LedgerFacts, deleted func(topic string) bool) bool {
	j := s.newProtectionCheck(o)
	for k, p := range s.Each {
		if !j.checkPartition(p).Protected && !deleted(k.Topic) {
			return false
		}
	}
	return j.common.Cause == "" && s.HoldFrom > 0 && j.minSeen >= s.HoldFrom
}

// HoldsTransactions reports whether the front must record transactions on the destination before it responds. That is so if
// zero_loss.transactions is in force and the hold is not lifted. A front that has not reached the destination yet takes the setting from
// the source's ledger.
func (f FrontState) HoldsTransactions() bool {
	s := f.Journal
	if s.Settings.Transactions && !f.Lift.After(s.EndedLifts) {
		return true
	}
	switch {
	case f.followsJournal():
		// The front goes by the settings on the destination alone, and these don't require it to record transactions now. The settings in
		// the source's ledger are ignored.
		return false
	case f.LedgerSettings == nil || f.Lift.After(f.LedgerSettings.EndedLifts):
		return false // The source's ledger has no zero_loss settings, or the hold is lifted.
	}
	return slices.ContainsFunc(f.LedgerSettings.Settings, func(t Settings) bool { return t.Transactions })
}

// TxnReport is the part of a failover's report that tells the operator whether the transactions have stayed atomic.
type TxnReport struct {
	// Whole says that each transaction is either complete on the destination, with its consumer offsets, or is absent and was never
	// acknowledged as committed. If Whole is false, Cause says why this is not certain.
	Whole bool `json:"whole"`
	// Conditional warns that the result in the field Whole rests on an assumption: nobody has lifted the hold since this instance last read
	// the source's ledger.
	Conditional bool     `json:"conditional"`
	Cause       Cause    `json:"cause,omitempty"`
	Front       string   `json:"instance,omitempty"`
	Groups      []string `json:"groups,omitempty"` // the groups that lack offsets, if Cause is NoOffsets
}

// ReportTransactions fills in r.Transactions, where r is a failover's report from [State.Report]. It checks that the partitions and the
// groups' offsets really match the transaction outcomes that fronts have recorded. The failover must already have made these outcomes
// final, with a [Seal]. groupReached reports whether a group's committed offset on the destination is at least the given one.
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

// matchesFailover reports whether the failed-over partitions agree with the transaction outcomes that fronts have recorded. The partitions
// must contain every committed transaction, and no transaction without an outcome. Aborted transactions don't matter.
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
	TxnNotRecorded   FailoverOutcome = iota // no usable outcome was recorded for the transaction
	TxnKept                                 // the destination has the whole transaction
	TxnAbsent                               // the destination has nothing of the transaction
	TxnUncertain                            // the transaction may have been kept or left out
	TxnJournalUnread                        // the journal has not been read yet
)

// FailoverOutcome returns whether a failover has kept a producer's last transaction. The caller sets ownEpoch if each of the producer's
// transactions has its own epoch (KIP-890). The map leftOut lists the transactions of this producer id and epoch that the failover has
// omitted from the copy. It gives each one's first offset, by partition.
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
	if !ownEpoch && s.Settings.GoOn {
		// The setting go_on lets fronts lift the hold by themselves. So the producer may have run a later transaction that no front has
		// recorded.
		outcome = TxnUncertain
	}
	for k, firsts := range leftOut {
		for _, first := range firsts {
			i := slices.IndexFunc(all, func(t Txn) bool {
				return slices.ContainsFunc(t.Locations, func(c TxnLocation) bool { return c.Key() == k && first < c.End })
			})
			if i < 0 && !ownEpoch {
				// The omitted transaction is newer than all recorded ones. So it is the producer's last transaction, and the copy lacks it.
				return TxnAbsent
			}
			if i >= 0 && all[i].Outcome == Committed {
				outcome = TxnUncertain
			}
		}
	}
	return outcome
}
