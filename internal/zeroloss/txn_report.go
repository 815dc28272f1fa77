package zeroloss

import (
	"maps"
	"slices"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
)

// These are further causes, which concern only transactions.
const (
	Earlier   Cause = "earlier"    // some that began before the hold may not have arrived with their offsets
	NotWhole  Cause = "not_whole"  // not every topic is known to be whole
	Differs   Cause = "differs"    // a partition has not failed over as the journal says
	NoOffsets Cause = "no_offsets" // a group lacks the offsets of its last transaction
)

// Seal ends the decisions, so that all partitions of a failover go by the same ones.
type Seal struct {
	Seq  int64 `json:"seq"`           // the failover's state in the destination's ledger
	Lift Lift  `json:"lift,omitzero"` // what the writer knows of
}

func (s *State) seal(e *Seal) {
	if e.Seq <= s.Opened {
		return
	}
	if s.Sealed == 0 {
		s.Trusted = s.Transactions(Others{Lift: e.Lift}).Protected
	}
	s.Sealed = max(s.Sealed, e.Seq)
}

// open lets decisions go on, because the clients are on the source in a later state of the destination's ledger.
func (s *State) open(seq int64) {
	if seq > s.Sealed {
		s.Sealed = 0
		s.Trusted = false
		s.Opened = max(s.Opened, seq)
	}
}

// TxnProtection says whether transactions are protected. They are if Cause is empty.
type TxnProtection struct {
	Protected bool   `json:"protected"`
	Cause     Cause  `json:"cause,omitempty"`
	Front     string `json:"instance,omitempty"` // that the cause is about
}

// Transactions says whether a failover would leave each transaction whole or absent, provided that no further lift is known to
// a front.
func (s *State) Transactions(o Others) TxnProtection {
	switch j := s.judge(o); {
	case !s.Terms.Transactions:
		return TxnProtection{Cause: NotBegun}
	case j.all.Cause != "":
		return TxnProtection{Cause: j.all.Cause, Front: j.all.Front}
	case s.Exact < max(s.Begun, s.Need):
		return TxnProtection{Cause: Earlier}
	}
	return TxnProtection{Protected: true}
}

// ExactDue reports whether somebody must make sure that the transactions and offsets of before have arrived.
func (s *State) ExactDue() bool {
	return s.Terms.Transactions && s.Exact < max(s.Begun, s.Need, s.Forgot)
}

// AllHeld reports whether every front holds every topic, and all that they have released before is safe. A topic that the
// source has deleted doesn't count, because its copy can never catch up.
func (s *State) AllHeld(o Others, deleted func(topic string) bool) bool {
	j := s.judge(o)
	for k, p := range s.Each {
		if !j.of(p).Protected && !deleted(k.Topic) {
			return false
		}
	}
	return j.all.Cause == "" && s.From > 0 && j.seen >= s.From
}

// HoldsTransactions reports whether the front must record transactions in the journal, the topic on the destination by which a failover
// keeps each one whole. The zero_loss settings (Terms) are in the journal. The promise repeats them in the source's ledger, for a front
// that can't read the journal. Lift.After(Ended) means that the hold is lifted now.
func (f Front) HoldsTransactions() bool {
	s := f.Journal
	if s.Terms.Transactions && !f.Lift.After(s.Ended) {
		return true
	}
	switch {
	case f.goesByJournal():
		return false // The journal has settings and knows this front, so it overrules the promise. It doesn't ask for this now.
	case f.Promise == nil || f.Lift.After(f.Promise.Ended):
		return false // The source's ledger has no zero_loss settings, or the hold is lifted.
	}
	return slices.ContainsFunc(f.Promise.Terms, func(t Terms) bool { return t.Transactions })
}

// TxnReport says what a failover has made of transactions.
type TxnReport struct {
	// Whole says that each is whole with its offsets, or is absent and was never acknowledged. Otherwise Cause says why
	// that is not known.
	Whole bool `json:"whole"`
	// Conditional is as in [Report].
	Conditional bool     `json:"conditional"`
	Cause       Cause    `json:"cause,omitempty"`
	Front       string   `json:"instance,omitempty"`
	Groups      []string `json:"groups,omitempty"` // for NoOffsets
}

// ReportTransactions adds to the result of [State.Report], after the seal. It takes nothing on trust that the partitions and
// the groups' sync were to do. stands reports whether the destination has a group at or after an offset.
func (s *State) ReportTransactions(r *Report, o Others, claim int64, kept func(partkey.Key) *Kept, stands func(Offset) bool) {
	t := &TxnReport{}
	standing := s.Transactions(o)
	witnessed := s.Answered(o, claim) && s.Forgot <= s.Exact
	for _, group := range slices.Sorted(maps.Keys(s.Groups)) {
		if s.Trusted && slices.ContainsFunc(s.Groups[group], func(o Offset) bool { return s.Covers(o.Topic) && !stands(o) }) {
			t.Groups = append(t.Groups, group)
		}
	}
	r.Transactions = t
	switch {
	case !standing.Protected:
		t.Cause = standing.Cause
		t.Front = standing.Front
	case !s.Trusted:
		t.Cause = Earlier
	case !witnessed && s.Terms.GoOn:
		t.Cause = MayGoOn
	case len(r.Lost)+len(r.Unknown) > 0:
		t.Cause = NotWhole
	case !s.followed(kept):
		t.Cause = Differs
	case len(t.Groups) > 0:
		t.Cause = NoOffsets
	default:
		t.Whole = true
		t.Conditional = !witnessed || r.Conditional
		r.Undecided = nil
	}
}

// followed reports whether the partitions have all that is committed, and nothing that is undecided.
func (s *State) followed(kept func(partkey.Key) *Kept) bool {
	for k := range s.Each {
		if has := kept(k); has == nil || has.Torn {
			return false
		}
	}
	for _, t := range s.txns {
		for _, c := range t.Covers {
			if t.Outcome == Aborted || !s.awaits(t, c) {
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

// Fate is what a producer may be told when it sends a commit again after a failover.
type Fate uint8

// These are the fates.
const (
	FateUntold  Fate = iota // the journal has nothing to say
	FateWhole               // the transaction is here
	FateAbsent              // nothing of it is here
	FateUnknown             // it may be either
	FateUnread              // the journal has not been read yet
)

// Fate judges a producer's last transaction. ownEpoch says that it is the only one of its identity (KIP-890). leftOut has the
// first offsets of the identity's runs that the failover has left out.
func (s *State) Fate(id string, who Identity, ownEpoch bool, leftOut map[partkey.Key][]int64) Fate {
	if s.Sealed == 0 || !s.Trusted {
		return FateUntold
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
		return FateUntold
	case last == nil, last.Outcome != Committed:
		return FateAbsent
	}
	fate := FateWhole
	if !ownEpoch && s.Terms.GoOn { // a later one may have left no trace
		fate = FateUnknown
	}
	for k, firsts := range leftOut {
		for _, first := range firsts {
			i := slices.IndexFunc(all, func(t Txn) bool {
				return slices.ContainsFunc(t.Covers, func(c Cover) bool { return c.Key() == k && first < c.End })
			})
			if i < 0 && !ownEpoch { // it has begun the next one
				return FateAbsent
			}
			if i >= 0 && all[i].Outcome == Committed {
				fate = FateUnknown
			}
		}
	}
	return fate
}
