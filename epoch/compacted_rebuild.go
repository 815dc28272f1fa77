package epoch

import (
	"errors"
	"fmt"
)

// Shadow is the replacement log that Lockstep writes to rebuild a compacted partition, for example after a truncation (H1, H15). Clients
// don't see it until it is complete.
//
// Lockstep truncates by hiding records, so the broker still has them. The log cleaner would keep a hidden record in place of an earlier,
// visible record with the same key. So the mirror writes the visible records again, after the hidden ones. When the replacement log reaches
// the truncation offset, one ledger write makes it the visible log.
//
// Meanwhile clients read the old log, which ends at the truncation offset. The batches of the replacement log are hidden in the old log, so
// the old log doesn't grow.
type Shadow struct {
	Log Log `json:"log"`
	// Target is the offset that the replacement log must reach before clients may see it. It is the truncation offset, or the end that the
	// visible log had before the destination lost records.
	Target int64 `json:"target"`
	// Local says that the replacement log is copied from the local, visible log. A failover does that, because the source may be lost.
	Local bool `json:"local,omitempty"`
	// Anew says that the replacement log is copied from the source's log start. The local log cleaner may have removed a key's value in
	// favour of a newer record, which a truncation has since hidden. Copying from the start restores such values.
	Anew bool `json:"anew,omitempty"`
}

// ShadowStart holds the arguments with which [Book.Beside] begins to rebuild a compacted partition: the offsets at which the replacement
// log starts and must end, and where its records come from.
type ShadowStart struct {
	From   int64 // the first offset to copy, as clients see it: the source's log start, or a batch's base offset
	Keep   bool  // the records below From stay visible and aren't copied, because all hidden batches are delayed duplicates (H1)
	Local  bool
	Target int64
	PEnd   int64 // the broker's log end offset
	PEpoch int32
	// the number that the replacement log's batches get in their headers; must differ from the number that the truncation used
	// (Book.NextGeneration)
	Gen int16
}

// Beside begins to rebuild a compacted log, by adding a replacement log ([Shadow]) to b. b.Log must just have been truncated, with nothing
// mirrored since. The caller stores the truncation and the replacement log in one ledger write. An earlier replacement log is abandoned,
// and its batches stay hidden.
func (b Book) Beside(s ShadowStart) (Book, error) {
	if o := b.Log.Open(); o == nil || o.Kind != Mirrored {
		return b, errors.New("epoch: a shadow can't begin while the log is not truncated")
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

	// The replacement log restores every key's value if it is copied from the source's log start. That is the case if it keeps no old
	// records. It is also the case if the kept records come from an earlier rebuild from the source's log start. A copy of the local log
	// restores nothing, because the local cleaner may have removed values.
	fromStart := !s.Keep || (b.Shadow != nil && b.Shadow.Anew)
	anew := !s.Local && fromStart
	b.Shadow = &Shadow{Log: *n, Target: s.Target, Local: s.Local, Anew: anew}
	b.Lacks = b.Lacks || s.Local
	b = b.WithWork(n)
	return b, b.ValidateShadow()
}

// Work returns the log that the mirror writes to. That is the replacement log during a rebuild, and otherwise the visible log.
func (b Book) Work() *Log {
	if b.Shadow != nil {
		return &b.Shadow.Log
	}
	return b.Log
}

// WithWork returns b with l as the log that the mirror writes to. During a rebuild, it keeps Bump, MaxEpoch and LastGen equal in the
// replacement log and the visible log, because these values belong to the partition. It also advances the visible log's start offset to
// that of l.
func (b Book) WithWork(l *Log) Book {
	if b.Shadow == nil {
		b.Log = l
		return b
	}
	s, visible := *b.Shadow, *b.Log
	s.Log = *l
	s.Log.Bump = max(l.Bump, visible.Bump)
	s.Log.MaxEpoch = max(l.MaxEpoch, visible.MaxEpoch)
	if o := visible.Open(); o != nil {
		visible = *visible.AdvanceStart(min(l.Start, o.VStart))
	}
	visible.Bump = s.Log.Bump
	visible.MaxEpoch = s.Log.MaxEpoch
	visible.LastGen = s.Log.LastGen
	b.Log = &visible
	b.Shadow = &s
	return b
}

// NextGeneration returns a number for a new range of the log ([Span]). Neither the visible log nor the replacement log of a rebuild uses
// that number, and it differs from exclude.
func (b Book) NextGeneration(exclude int16) (int16, error) {
	taken := func(g int16) bool {
		if g == exclude {
			return true
		}
		return b.Log.HasGeneration(g)
	}
	return b.Work().NextGeneration(taken)
}

// ViewLost truncates the visible log to c.T, because the destination has lost some of its records during a rebuild. The replacement log
// keeps its target offset, so clients see a lower log end only until the rebuild is complete.
func (b Book) ViewLost(c CutTo) (Book, error) {
	n, err := b.Log.Cut(c.T, c.PEnd, c.PEpoch, c.Gen)
	if err != nil {
		return b, err
	}
	// The rebuild brings back the source's current records, which may differ from the lost ones. So the stored last mirrored offsets
	// (b.Pairs) must be lowered, as after any loss.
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

// Due reports whether the replacement log may be complete. position is the first source offset that has not been copied into it. If Due
// returns true, the caller uses a [Truncation] to check that the source still has the records of the visible log. If the source has them
// and position is below Target, the rebuild must continue.
//
// A source that has lost more records may never reach Target. So Due also returns true at the source's log end, sourceEnd, which is -1 if
// unknown.
func (s *Shadow) Due(position, sourceEnd int64) bool {
	switch {
	case s == nil || s.Local:
		return false // No rebuild is under way, or it copies the local log, so the source's offsets don't apply.
	case position >= s.Target:
		return true
	}
	// The replacement log is below its target, but the source may have nothing more to copy.
	return sourceEnd >= 0 && position >= sourceEnd
}

// WantsAnew reports whether a truncation to t forces the rebuild of a compacted log to restart at the source's log start. That is necessary
// if the replacement log reuses the first records of the visible log. The cleaner may have removed some of these records in favour of later
// records, which the truncation now hides.
func (b Book) WantsAnew(t int64) bool {
	return b.Shadow != nil && !b.Shadow.Anew && t < b.Log.Open().VStart
}

// Switch completes a rebuild: it makes the replacement log the visible log. It also raises the leader epoch that clients see, so that
// consumers validate their positions.
//
// The caller has confirmed with a [Truncation] that the two logs don't diverge below t. So Switch keeps the leader epoch history below t,
// even epochs of which compaction has left no record, and consumers' positions below t stay valid. If t is below the end of the visible
// log, Switch truncates, and lowers the last mirrored offsets in b.Pairs.
func (b Book) Switch(t int64) (Book, error) {
	if b.Shadow == nil {
		return b, errors.New("epoch: there is no shadow")
	}
	if b.WantsAnew(t) {
		return b, errors.New("epoch: a shadow that shares records with the log shown can't replace it with a truncation")
	}
	visible, n := b.Log, b.Shadow.Log
	end := visible.Open().VStart
	t = min(t, end)
	chain := visible.Chain.Truncate(t)
	for _, e := range n.Chain {
		switch {
		case e.Start >= t:
			chain = chain.Assign(e.Epoch, e.Start)
		case e.Epoch > chain.Newest():
			chain = chain.Assign(e.Epoch, t)
		}
	}
	n.Chain = chain.AdvanceStart(n.Start)
	n.Bump = max(n.Bump, visible.Bump) + 1
	n.MaxEpoch = max(n.MaxEpoch, visible.MaxEpoch, n.Chain.Newest())
	if err := n.Validate(); err != nil {
		return b, err
	}
	if t < end {
		b.Pairs = LowerPairs(b.Pairs, visible.Chain, t, len(visible.Chain.Truncate(t)) == 0)
		b.Self.Before = lowerPast(b.Self.Before, t)
	}
	b.Lacks = b.Lacks && !b.Shadow.Anew
	if first := n.Spans[0]; first.Kind == Mirrored && !visible.HasGeneration(first.Gen) { // the whole log was rebuilt
		b.Plain = false
	}
	b.Log = &n
	b.Shadow = nil
	return b, nil
}

// ValidateShadow checks the invariants between the replacement log of a rebuild and the visible log.
func (b Book) ValidateShadow() error { return b.Shadow.Validate(b.Log) }

// Validate checks the invariants between the replacement log s, which may be nil, and the visible log.
func (s *Shadow) Validate(visible *Log) error {
	if s == nil {
		return nil
	}
	if err := s.Log.Validate(); err != nil {
		return fmt.Errorf("shadow: %w", err)
	}
	o := visible.Open()
	w := s.Log.Open()
	switch {
	case o == nil || o.Kind != Mirrored || w == nil || w.Kind != Mirrored:
		return errors.New("epoch: the open spans of a shadow and of the log shown must both be mirrored")
	case s.Target < o.VStart:
		return fmt.Errorf("epoch: shadow's target %d lies below the end %d of the log shown", s.Target, o.VStart)
	case s.Log.Bump != visible.Bump || s.Log.MaxEpoch != visible.MaxEpoch || s.Log.LastGen != visible.LastGen:
		return errors.New("epoch: shadow and log shown differ in bump, maxEpoch or generation given out last")
	}
	for i := range s.Log.Spans {
		q := &s.Log.Spans[i]
		if q.Kind == Mirrored && q.PStart >= o.PStart && visible.HasGeneration(q.Gen) {
			return fmt.Errorf("epoch: generation %d serves the shadow and the log shown", q.Gen)
		}
	}
	return nil
}

// HasGeneration reports whether a mirrored span of l has the generation number g.
func (l *Log) HasGeneration(g int16) bool {
	for i := range l.Spans {
		if l.Spans[i].Kind == Mirrored && l.Spans[i].Gen == g {
			return true
		}
	}
	return false
}
