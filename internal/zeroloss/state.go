package zeroloss

import (
	"cmp"
	"math"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
)

// State is the result of applying the entries of the zero-loss journal, a topic on the destination, in order. It contains the zero_loss
// settings in force, each partition's copy progress, the fronts' reports and the recorded transactions. Fronts and mirrors decide by it
// what to hold and what counts as protected.
//
// The zero value stands for an empty journal. A position is an offset of the journal plus one, and State uses positions in place of times.
type State struct {
	At int64 `json:"at"`
	// the position of the last entry that put zero_loss settings into force or ended a lift
	ActivatedAt   int64    `json:"begun,omitempty"`
	Settings      Settings `json:"terms"`
	EndedLifts    Lift     `json:"ended,omitzero"` // the lifts that an Activation has ended
	ReportedLifts Lift     `json:"heard,omitzero"` // the lifts that fronts have reported
	// HoldFrom is the journal position at which the hold began. The hold doesn't apply to partitions whose copies are still catching up.
	// HoldFrom is 0 until the first copy has caught up, which shows that the mirror is running. Otherwise writes to new topics could wait
	// for a mirror that isn't running.
	HoldFrom int64 `json:"from,omitempty"`
	// HoldExtendedAt is the journal position at which fronts were last required to hold more partitions.
	HoldExtendedAt int64 `json:"changed,omitempty"`
	// CatchUpAfter is the journal position at which a front last began to hold responses. Until then, that front may have acknowledged
	// uncopied records. So each copy must catch up with the source after this position before it counts as protected.
	CatchUpAfter int64 `json:"need,omitempty"`
	// ForgotAt is the last journal position at which a front may have forgotten which uncopied records it had acknowledged or shown, as in
	// a restart. The fronts' lists of such records are complete only from this position on.
	ForgotAt int64 `json:"forgot,omitempty"`
	// Acks1GapAt is the last journal position at which a front was replaced that might have acknowledged acks=1 writes before they were
	// copied. Each copy must catch up with the source after this position. Older Lockstep versions lack the field, but catch up after
	// ForgotAt, which is never lower.
	Acks1GapAt int64 `json:"weak,omitempty"`
	// ControlEntryAt is the position of the last entry that was not routine. Routine entries are progress reports and the events of
	// transactions. Other entries may require the mirror to act, for example to look for a new partition.
	ControlEntryAt int64 `json:"stirred,omitempty"`

	// PrunedAt is the journal position at which the batch headers of idle producers were last checked for removal (see pruneProducers).
	PrunedAt int64 `json:"thinned,omitempty"`

	Parts  map[string]map[int32]*CopyState `json:"parts,omitempty"`
	Fronts map[string]*FrontStatus         `json:"fronts,omitempty"`

	Producers map[string]*ProducerTxns `json:"producers,omitempty"` // by transactional id
	Groups    map[string][]GroupOffset `json:"groups,omitempty"`    // the offsets that transactions have committed, by group
	// Forgotten is the journal position of the newest entry about any producer that has since been removed from Producers. A delayed entry
	// about an unknown producer is ignored if its writer had not read that far.
	Forgotten int64 `json:"forgotten,omitempty"`
	// the journal position from which transactions are protected; see [Entry]
	TxnsProtectedFrom int64 `json:"exact,omitempty"`
	// Sealed is above 0 once a failover has sealed the journal, which means that later entries about transactions are ignored. The field
	// Unsealed is set when the clients return and the seal is removed. Each value is the sequence number that the switch state had in the
	// destination's ledger at that moment.
	Sealed   int64 `json:"sealed,omitempty"`
	Unsealed int64 `json:"opened,omitempty"`
	// ProtectedAtSeal says that transactions were protected when a failover froze their outcomes in the journal (see [Seal]). If they were
	// not, the failover uses the transactions' markers instead of the journal to decide which ones to keep.
	ProtectedAtSeal bool `json:"trusted,omitempty"`

	selection *Selection
}

// CopyState is what all instances know about one partition's copy: how far it has come, which instance mirrors it, and whether it must
// still catch up. Fronts use it to decide which of the partition's held responses they may send.
type CopyState struct {
	Token   uint64 `json:"token,omitempty"` // the token of the valid Takeover, or 0
	History string `json:"history,omitempty"`
	// Safe is the offset below which all records are copied. Below Stable, all transactions have their markers copied too. Both offsets
	// come from the instance that mirrors the partition now. MaxSafe and MaxStable are the highest values that any instance has reported
	// since the copy was last truncated or started over.
	Safe      int64 `json:"safe,omitempty"`
	Stable    int64 `json:"stable,omitempty"`
	MaxSafe   int64 `json:"mostSafe,omitempty"`
	MaxStable int64 `json:"mostStable,omitempty"`
	// ComparedAt says when the copy last caught up with the source, or is 0 if it never has. The time is given as a position in the
	// journal. The copy has every record that the source had when the journal reached that position.
	ComparedAt         int64 `json:"upto,omitempty"`
	SafeChangedAt      int64 `json:"moved,omitempty"` // the journal position at which Safe last changed
	CompareRequestedAt int64 `json:"asked,omitempty"`

	// the headers of idempotent producers' last batches, for recognising their retries after a failover
	RecentProducers *RecentProducers `json:"writers,omitempty"`

	Behind bool `json:"behind,omitempty"` // the copy must catch up before fronts hold the partition
	// HoldFrom and CatchUpAfter are journal positions, for a partition whose copy had to catch up before its hold could begin. HoldFrom is
	// where the hold began. CatchUpAfter is where a front last confirmed the hold, after which the copy must catch up once more to count as
	// protected.
	HoldFrom     int64 `json:"from,omitempty"`
	CatchUpAfter int64 `json:"need,omitempty"`
}

// Restore prepares a State for use after it was decoded from a snapshot. It also fills in Acks1GapAt, which the snapshots of earlier
// releases lack.
func (s *State) Restore() {
	s.selection = Select(s.Settings)
	s.Acks1GapAt = cmp.Or(s.Acks1GapAt, s.ForgotAt)
}

// Covers reports whether the zero_loss settings in force select a topic.
func (s *State) Covers(topic string) bool { return s.selection.Covers(topic) }

// Part returns the state of a partition's copy, or the zero value if s has nothing about the partition.
func (s *State) Part(k partkey.Key) CopyState {
	if p := s.Parts[k.Topic][k.Partition]; p != nil {
		return *p
	}
	return CopyState{}
}

// Each yields the journal's partitions of all topics that the zero_loss settings select, in no particular order.
func (s *State) Each(yield func(partkey.Key, *CopyState) bool) {
	for topic, parts := range s.Parts {
		if !s.Covers(topic) {
			continue
		}
		for n, p := range parts {
			if !yield(partkey.Of(topic, n), p) {
				return
			}
		}
	}
}

// ComparisonDue reports whether the mirror must show anew that a partition's copy has caught up with the source. That is needed at first,
// when a front requests it, and after changes such as the end of a lift or a front's restart. The mirror then looks up the source's end
// offset, copies up to it, and sets [Progress].ComparedAt.
func (s *State) ComparisonDue(k partkey.Key) bool {
	p := s.Part(k)
	return p.ComparedAt < max(s.ActivatedAt, s.CatchUpAfter, s.ForgotAt, p.CatchUpAfter, p.CompareRequestedAt, 1)
}

// Apply applies the entries of the journal's next record, whose position is at.
func (s *State) Apply(at int64, entries ...Entry) {
	s.At = at
	if s.Parts == nil {
		s.Parts = map[string]map[int32]*CopyState{}
	}
	for i := range entries {
		e := &entries[i]
		for _, m := range e.Progress {
			s.applyProgress(m)
		}
		if e.Step != nil {
			s.applyStep(e.Step)
		} else if len(e.Progress) == 0 {
			s.ControlEntryAt = at
			s.applyControlEntry(e)
		}
	}
}

func (s *State) applyControlEntry(e *Entry) {
	for _, k := range e.CompareRequests {
		s.ensurePart(k).CompareRequestedAt = s.At
	}
	for _, topic := range e.Drop {
		delete(s.Parts, topic)
	}
	switch {
	case e.Takeover != nil:
		s.applyTakeover(e.Takeover)
	case e.Status != nil:
		s.applyStatus(*e.Status)
	case e.Gone != nil:
		if was := s.Fronts[e.Gone.Front]; was != nil && was.Process == e.Gone.Process {
			s.requireCatchUp(was, math.MaxInt64)
			s.recordProcessChange(was)
			delete(s.Fronts, was.Front)
		}
	case e.Activation != nil && e.Activation.Replaces == s.ActivatedAt:
		s.applyActivation(e.Activation)
	case e.Forget != nil:
		s.applyForget(e.Forget)
	case e.Seal != nil:
		s.applySeal(e.Seal)
	case e.Unseal > 0:
		s.applyUnseal(e.Unseal)
	case e.TxnsProtectedFrom > 0 && e.TxnsProtectedFrom < s.At:
		s.TxnsProtectedFrom = max(s.TxnsProtectedFrom, e.TxnsProtectedFrom)
	case e.Close:
		for _, parts := range s.Parts {
			for _, p := range parts {
				p.Token = 0
			}
		}
	}
}

func (s *State) ensurePart(k partkey.Key) *CopyState {
	if s.Parts[k.Topic] == nil {
		s.Parts[k.Topic] = map[int32]*CopyState{}
	}
	p := s.Parts[k.Topic][k.Partition]
	if p == nil {
		p = &CopyState{Behind: s.HoldFrom == 0}
		s.Parts[k.Topic][k.Partition] = p
	}
	return p
}

func (s *State) applyTakeover(c *Takeover) {
	p := s.ensurePart(partkey.Of(c.Topic, c.Partition))
	if p.History != c.History {
		// The copy was truncated or started over, so the earlier progress no longer applies.
		p.History = c.History
		p.MaxSafe = 0
		p.MaxStable = 0
		p.ComparedAt = 0
		p.RecentProducers = nil
	}
	if p.Token != c.Token {
		// Another instance mirrors the partition now, and nothing counts as copied until it reports its progress. A duplicate of the same
		// entry has the same token, and so changes nothing.
		p.Token = c.Token
		p.Safe = 0
		p.Stable = 0
		p.SafeChangedAt = s.At
	}
}

func (s *State) applyProgress(m Progress) {
	p := s.Parts[m.Topic][m.Partition]
	if p != nil && m.Headers != nil {
		s.applyHeaders(p, m)
	}

	switch {
	case p == nil:
		return // No instance has taken the partition over, or the partition has been dropped.
	case p.Token != m.Token:
		// The report comes from an instance that no longer mirrors the partition, or a failover has invalidated its takeover. Such a report
		// could include batches that are hidden from clients, so it must not count (Z2).
		return
	case m.Token == 0:
		return // No Takeover has the token 0, so the tokens match only because the partition has no valid takeover.
	}

	if m.Safe > p.Safe {
		p.Safe = m.Safe
		p.SafeChangedAt = s.At
	}
	p.Stable = max(p.Stable, m.Stable)
	p.ComparedAt = max(p.ComparedAt, m.ComparedAt)
	p.MaxSafe = max(p.MaxSafe, p.Safe)
	p.MaxStable = max(p.MaxStable, p.Stable)

	if p.Behind && p.ComparedAt >= s.ActivatedAt && s.Covers(m.Topic) {
		// The partition was exempt from the hold until its copy caught up. The copy has now caught up with the source, and has done so
		// after the current zero_loss settings came into force. So the partition's hold begins (Z6).
		p.Behind = false
		p.HoldFrom = s.At
		s.HoldExtendedAt = s.At
		if s.HoldFrom == 0 {
			s.HoldFrom = s.At
		}
	}
}

func (s *State) applyStatus(w FrontStatus) {
	was := s.Fronts[w.Front]
	if was == nil || was.Process != w.Process {
		s.recordProcessChange(was)
		if w.ReleasedUncopied {
			// The front has acknowledged or shown records that are not copied yet. So the copies must catch up again before they count as
			// protected (Z6).
			s.CatchUpAfter = s.At
		}
	}
	if was != nil {
		s.requireCatchUp(was, w.Seen)
	}
	s.ReportedLifts = s.ReportedLifts.Join(w.Lift)
	if s.Fronts == nil {
		s.Fronts = map[string]*FrontStatus{}
	}
	s.Fronts[w.Front] = &w
}

// requireCatchUp handles a front that has just confirmed the hold for some partitions. Until now, that front may have acknowledged uncopied
// records. So these partitions count as protected only after their copies have caught up with the source again. The parameters are the
// front's previous status, and how far it has now read the zero-loss journal.
func (s *State) requireCatchUp(was *FrontStatus, seen int64) {
	newlyRead := func(at int64) bool { return was.Seen < at && at <= seen }
	if was.WithoutKey || newlyRead(s.HoldFrom) {
		s.CatchUpAfter = s.At
	}
	if was.Seen >= s.HoldExtendedAt {
		return
	}
	for _, p := range s.Each {
		if newlyRead(p.HoldFrom) {
			p.CatchUpAfter = s.At
		}
	}
}

func (s *State) applyActivation(b *Activation) {
	before := s.selection
	allTopics := b.AllTopics || s.Settings.None()
	if !b.Settings.Equal(s.Settings) {
		s.ForgotAt = s.At
	}
	s.ActivatedAt = s.At
	s.HoldExtendedAt = s.At
	s.Settings = b.Settings
	s.EndedLifts = s.EndedLifts.Join(b.Lift)
	s.dropUndecidedTxns()
	s.Restore()

	if b.Settings.None() {
		s.HoldFrom = 0
		s.Parts = map[string]map[int32]*CopyState{}
		s.Fronts = nil
		return
	}

	// For the topics whose hold begins with this entry, clear the Behind flags that earlier entries have set. The flags are set anew from
	// b.Behind below.
	for k, p := range s.Each {
		if allTopics || !before.Covers(k.Topic) {
			p.Behind = false
		}
	}
	if allTopics || s.HoldFrom > 0 {
		s.HoldFrom = s.At
	}
	for topic, n := range b.Behind {
		for i := int32(0); i < n && (allTopics || !before.Covers(topic)); i++ {
			s.ensurePart(partkey.Of(topic, i)).Behind = true
			if allTopics {
				s.HoldFrom = 0
			}
		}
	}

	// A front that has not reported yet gets an empty status, so that no partition counts as protected before that front has confirmed the
	// hold.
	for _, id := range b.Fronts {
		if s.Fronts[id] == nil {
			s.applyStatus(FrontStatus{Front: id})
		}
	}
}
