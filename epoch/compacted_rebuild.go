package epoch

import (
	"errors"
	"fmt"
)

// Shadow is a hidden second log that will replace the log shown, which is the one that clients read (H1, H15). A compacted
// topic can't simply continue after a cut. The records that were cut are dead: clients don't see them, but the broker still has
// them. They would follow live ones with the same keys, and the cleaner keeps the later record. So the owner writes all records
// again after the dead ones, while readers see the old log up to the cut. When the shadow reaches the cut, one ledger write
// makes it the log shown.
//
// Meanwhile the log shown is frozen. Its open span is the empty generation that the cut opened, so every new batch is
// dead in it.
type Shadow struct {
	Log Log `json:"log"`
	// Target is the position that the shadow must reach before it may replace the log shown. It is the offset of the
	// cut, or the end that the log shown had before the destination lost records.
	Target int64 `json:"target"`
	// Local says that the shadow is copied from the log shown. STOPPING does that, because the source may be gone.
	Local bool `json:"local,omitempty"`
	// Anew says that the shadow is copied from the source's log start. That restores older values, which the local
	// cleaner removed in favour of newer ones that have since been cut.
	Anew bool `json:"anew,omitempty"`
}

// ShadowStart is where a shadow begins.
type ShadowStart struct {
	From   int64 // virtual offset of its first record: the source's log start, or a batch's base
	Keep   bool  // the records shown below From stay live, because only late copies are in the way (H1)
	Local  bool
	Target int64
	PEnd   int64 // physical end of the log
	PEpoch int32
	Gen    int16 // must differ from the cut's generation (Book.NextGeneration)
}

// Beside begins a shadow. b.Log must just have been cut, so that its open span is mirrored and empty, and both changes
// go into one ledger write. An earlier shadow is abandoned, and its batches are dead.
func (b Book) Beside(s ShadowStart) (Book, error) {
	if o := b.Log.Open(); o == nil || o.Kind != Mirrored {
		return b, errors.New("epoch: a shadow can't begin while the log is not cut")
	}
	begin := b.Work().Cut
	if !s.Keep {
		begin = b.Work().Restart
	}
	n, err := begin(s.From, s.PEnd, s.PEpoch, s.Gen)
	if err != nil {
		return b, err
	}
	if s.Local {
		n = n.AdvanceStart(b.Log.Start)
	}

	// A shadow from the source that keeps no records begins at the source's log start, and so restores every key's value. So
	// does one that keeps the records of an earlier such shadow. A local shadow can't, because the cleaner may have removed
	// values here.
	fromStart := !s.Keep || (b.Shadow != nil && b.Shadow.Anew)
	anew := !s.Local && fromStart
	b.Shadow = &Shadow{Log: *n, Target: s.Target, Local: s.Local, Anew: anew}
	b.Lacks = b.Lacks || s.Local
	b = b.WithWork(n)
	return b, b.ValidateShadow()
}

// Work returns the log that takes writes, which is the shadow if there is one.
func (b Book) Work() *Log {
	if b.Shadow != nil {
		return &b.Shadow.Log
	}
	return b.Log
}

// WithWork returns b with l as its Work. It keeps Bump, MaxEpoch and LastGen equal in both logs, because they belong to
// the partition. It also advances the virtual start of both.
func (b Book) WithWork(l *Log) Book {
	if b.Shadow == nil {
		b.Log = l
		return b
	}
	s, view := *b.Shadow, *b.Log
	s.Log = *l
	s.Log.Bump = max(l.Bump, view.Bump)
	s.Log.MaxEpoch = max(l.MaxEpoch, view.MaxEpoch)
	if o := view.Open(); o != nil {
		view = *view.AdvanceStart(min(l.Start, o.VStart))
	}
	view.Bump = s.Log.Bump
	view.MaxEpoch = s.Log.MaxEpoch
	view.LastGen = s.Log.LastGen
	b.Log = &view
	b.Shadow = &s
	return b
}

// NextGeneration returns a generation that neither log has. The argument excludes one more generation.
func (b Book) NextGeneration(not int16) (int16, error) {
	taken := func(g int16) bool {
		if g == not {
			return true
		}
		return b.Log.HasGeneration(g)
	}
	return b.Work().NextGeneration(taken)
}

// ViewLost cuts the log shown to c.T, after the destination has lost some of its records while a shadow is being built.
// The shadow keeps its target, so the end shown falls only until the switch.
func (b Book) ViewLost(c CutTo) (Book, error) {
	n, err := b.Log.Cut(c.T, c.PEnd, c.PEpoch, c.Gen)
	if err != nil {
		return b, err
	}
	// The switch brings back the source's current records, which may differ. So the pairs fall as after any loss.
	t := n.Open().VStart
	b.Pairs = LowerPairs(b.Pairs, b.Log.Chain, t, len(n.Chain) == 0)
	b.Self.Before = lowerPast(b.Self.Before, t)
	b.Log = n
	if b.Shadow != nil {
		w := b.Shadow.Log
		w.LastGen = c.Gen
		b = b.WithWork(&w)
	}
	return b, b.ValidateShadow()
}

// Due reports whether the shadow may be complete at this position. The caller then uses a Truncation to check that the
// source still has the log shown. If it does and position is below Target, the shadow must continue.
//
// A source that has lost more records may end below Target for good, so a shadow is also due at sourceEnd, which is -1 if
// unknown. position is the first source offset that the shadow has not copied.
func (s *Shadow) Due(position, sourceEnd int64) bool {
	switch {
	case s == nil || s.Local:
		return false // There is no shadow, or it is copied from the local log, to which positions on the source don't apply.
	case position >= s.Target:
		return true
	}
	// The shadow is below its target, but the source may have nothing more to copy.
	return sourceEnd >= 0 && position >= sourceEnd
}

// WantsAnew reports whether a cut to t forces the shadow to restart at the source's log start. That is so if it shares
// its first records with the log shown. The cleaner may have removed values there in favour of later ones that the cut
// drops.
func (b Book) WantsAnew(t int64) bool {
	return b.Shadow != nil && !b.Shadow.Anew && t < b.Log.Open().VStart
}

// Switch makes the shadow the log shown, and raises the epoch shown so that readers validate their positions.
//
// The caller has confirmed with a Truncation that both logs are the same branch below t. So Switch keeps the chain
// below t, including epochs of which compaction has left no record, and positions there stay valid. A t below the end
// of the log shown is a cut and lowers the pairs.
func (b Book) Switch(t int64) (Book, error) {
	if b.Shadow == nil {
		return b, errors.New("epoch: there is no shadow")
	}
	if b.WantsAnew(t) {
		return b, errors.New("epoch: a shadow that shares records with the log shown can't replace it with a cut")
	}
	view, n := b.Log, b.Shadow.Log
	end := view.Open().VStart
	t = min(t, end)
	chain := view.Chain.Truncate(t)
	for _, e := range n.Chain {
		switch {
		case e.Start >= t:
			chain = chain.Assign(e.Epoch, e.Start)
		case e.Epoch > chain.Newest():
			chain = chain.Assign(e.Epoch, t)
		}
	}
	n.Chain = chain.AdvanceStart(n.Start)
	n.Bump = max(n.Bump, view.Bump) + 1
	n.MaxEpoch = max(n.MaxEpoch, view.MaxEpoch, n.Chain.Newest())
	if err := n.Validate(); err != nil {
		return b, err
	}
	if t < end {
		b.Pairs = LowerPairs(b.Pairs, view.Chain, t, len(view.Chain.Truncate(t)) == 0)
		b.Self.Before = lowerPast(b.Self.Before, t)
	}
	b.Lacks = b.Lacks && !b.Shadow.Anew
	if first := n.Spans[0]; first.Kind == Mirrored && !view.HasGeneration(first.Gen) { // the whole log was rebuilt
		b.Plain = false
	}
	b.Log = &n
	b.Shadow = nil
	return b, nil
}

// ValidateShadow checks the invariants that tie a shadow to the log shown.
func (b Book) ValidateShadow() error { return b.Shadow.Validate(b.Log) }

// Validate checks s, which may be nil, against the log shown.
func (s *Shadow) Validate(view *Log) error {
	if s == nil {
		return nil
	}
	if err := s.Log.Validate(); err != nil {
		return fmt.Errorf("shadow: %w", err)
	}
	o := view.Open()
	w := s.Log.Open()
	switch {
	case o == nil || o.Kind != Mirrored || w == nil || w.Kind != Mirrored:
		return errors.New("epoch: the open spans of a shadow and of the log shown must both be mirrored")
	case s.Target < o.VStart:
		return fmt.Errorf("epoch: shadow's target %d lies below the end %d of the log shown", s.Target, o.VStart)
	case s.Log.Bump != view.Bump || s.Log.MaxEpoch != view.MaxEpoch || s.Log.LastGen != view.LastGen:
		return errors.New("epoch: shadow and log shown differ in bump, maxEpoch or generation given out last")
	}
	for i := range s.Log.Spans {
		q := &s.Log.Spans[i]
		if q.Kind == Mirrored && q.PStart >= o.PStart && view.HasGeneration(q.Gen) {
			return fmt.Errorf("epoch: generation %d serves the shadow and the log shown", q.Gen)
		}
	}
	return nil
}

// HasGeneration reports whether one of the spans is of generation g.
func (l *Log) HasGeneration(g int16) bool {
	for i := range l.Spans {
		if l.Spans[i].Kind == Mirrored && l.Spans[i].Gen == g {
			return true
		}
	}
	return false
}
