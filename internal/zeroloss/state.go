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
	At            int64    `json:"at"`
	ActivatedAt   int64    `json:"begun,omitempty"` // the position of the Activation that is in force
	Settings      Settings `json:"terms"`
	EndedLifts    Lift     `json:"ended,omitzero"` // the lifts that an Activation has ended
	ReportedLifts Lift     `json:"heard,omitzero"` // the lifts that fronts have reported
	// HoldFrom is the journal position from which fronts hold all partitions that don't have to catch up first. It is 0 until one partition
	// has caught up, because writes to new topics must not wait for a mirror that isn't running.
	HoldFrom int64 `json:"from,omitempty"`
	// HoldExtendedAt is the journal position at which fronts were last required to hold more partitions.
	HoldExtendedAt int64 `json:"changed,omitempty"`
	// CatchUpAfter is the journal position at which a front last began to hold all partitions. Any end offset that is read from the source
	// after this position includes the records that the front had released without the hold.
	CatchUpAfter int64 `json:"need,omitempty"`
	// ForgotAt is the last journal position at which knowledge of released records was lost, as when a front restarts. No running process
	// knows everything that fronts released before this position.
	ForgotAt int64 `json:"forgot,omitempty"`
	// Acks1GapAt is like ForgotAt, but only for fronts that may have responded to writes with acks=1 without holding them. Acks1GapAt is
	// never above ForgotAt. So even an earlier release, which has only ForgotAt, compares its copies with the source after this position.
	Acks1GapAt int64 `json:"weak,omitempty"`
	// ControlEntryAt is the position of the last entry that was neither a progress report nor a step of a transaction. Such an entry may
	// give the mirroring instances work other than copying.
	ControlEntryAt int64 `json:"stirred,omitempty"`

	// PrunedAt is the journal position at which the recent producers of all partitions were last counted and pruned.
	PrunedAt int64 `json:"thinned,omitempty"`

	Parts  map[string]map[int32]*CopyState `json:"parts,omitempty"`
	Fronts map[string]*FrontStatus         `json:"fronts,omitempty"`

	Producers map[string]*ProducerTxns `json:"producers,omitempty"` // by transactional id
	Groups    map[string][]GroupOffset `json:"groups,omitempty"`    // the offsets that transactions have committed, by group
	// Forgotten is the highest ChangedAt of all producers that have been removed from Producers.
	Forgotten int64 `json:"forgotten,omitempty"`
	// the journal position from which transactions are protected; see [Entry]
	TxnsProtectedFrom int64 `json:"exact,omitempty"`
	// Sealed is the sequence number of the failover that has sealed the journal, or 0. While the journal is sealed, entries about
	// transactions are ignored. Unsealed is the sequence number of the switch's state that last ended a seal.
	Sealed   int64 `json:"sealed,omitempty"`
	Unsealed int64 `json:"opened,omitempty"`
	// ProtectedAtSeal says that transactions were protected when a failover froze their outcomes in the journal (see [Seal]). If they were
	// not, the failover uses the transactions' markers instead of the journal to decide which ones to keep.
	ProtectedAtSeal bool `json:"trusted,omitempty"`

	selection *Selection
}

// CopyState is what the zero-loss journal says about one partition's copy: how far it has come, which instance's reports are valid, and
// whether it must still catch up. Fronts use it to decide which of the partition's responses they may release.
type CopyState struct {
	Token   uint64 `json:"token,omitempty"` // the token of the valid Takeover, or 0
	History string `json:"history,omitempty"`
	// Safe and Stable are the offsets reported by the instance that mirrors the partition now. MaxSafe and MaxStable are the highest that
	// any instance has reported under the same History.
	Safe      int64 `json:"safe,omitempty"`
	Stable    int64 `json:"stable,omitempty"`
	MaxSafe   int64 `json:"mostSafe,omitempty"`
	MaxStable int64 `json:"mostStable,omitempty"`
	// ComparedAt is a journal position, or 0. The copy has reached an end offset that the source had after this position.
	ComparedAt         int64 `json:"upto,omitempty"`
	SafeChangedAt      int64 `json:"moved,omitempty"` // the journal position at which Safe last changed
	CompareRequestedAt int64 `json:"asked,omitempty"`

	RecentProducers *RecentProducers `json:"writers,omitempty"` // the batch headers that were saved under the current History

	Behind bool `json:"behind,omitempty"` // the copy must catch up before fronts hold the partition
	// HoldFrom and CatchUpAfter mean the same as in [State], but only for this partition. They matter if this partition has caught up after
	// the hold had begun for others.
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

// Part returns the state of a partition's copy, or the zero value if the journal has nothing about the partition.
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

// ComparisonDue reports whether the instance that mirrors a partition must compare its copy with the source's end offset, and report the
// result in [Progress].ComparedAt.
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
		// After a takeover, nothing counts as copied until the new instance reports its progress. If the same Takeover is appended twice,
		// nothing changes.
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
		// The report comes from an instance whose takeover is no longer valid. It could include batches that are hidden from clients (Z2).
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
		// The copy has reached an end offset that the source had after the settings were put into force. So fronts must hold the partition
		// from now on (Z6).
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
			// The front has released records that are not copied yet, so the copies must catch up again before they count as protected
			// (Z6).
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

// requireCatchUp makes partitions catch up with the source again, if a front has only just begun to hold them. The front may have released
// uncopied records of these partitions before. was is the front's previous status, and seen is how far the front has read the journal now.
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

	// If a topic's hold begins with this entry, only this entry decides which of its partitions must catch up first.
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
