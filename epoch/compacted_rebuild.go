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
	// Target is the offset that this log must reach before clients may see it. After a truncation, Target is the truncation offset. If the
	// destination has lost records, Target is the log end that clients saw before the loss.
	Target int64 `json:"target"`
	// Local says that the replacement log is copied from the local, visible log. A failover does that, because the source may be lost.
	Local bool `json:"local,omitempty"`
	// Anew says that the rebuild copies the source's whole log. That restores values which the destination has lost. A key's value is lost
	// if the cleaner removed it because of a newer record, and a truncation then hid the newer record.
	Anew bool `json:"anew,omitempty"`
}

// ShadowStart holds the arguments of [Book.Beside], which begins to rebuild a compacted partition. A rebuild writes the visible records
// again at the end of the broker's log, so that the cleaner doesn't keep hidden records in their place. The arguments say which offsets to
// write again, and where to read the records.
type ShadowStart struct {
	From int64 // the first offset to copy, as clients see it: the source's log start, or a batch's base offset
	// Keep says that the records below From stay where they are, and aren't written again. That is safe only if every hidden batch is a
	// duplicate of visible records, as a delayed write is (H1).
	Keep   bool
	Local  bool
	Target int64
	PEnd   int64 // the broker's log end offset
	PEpoch int32
	// Gen is the generation number that the rewritten batches get in their headers, from [Book.NextGeneration]. No range of the visible log
	// may have the same number, not even the range that the preceding truncation has opened.
	Gen int16
}

// Beside begins to rebuild a compacted partition, so that the cleaner doesn't keep hidden records in place of visible ones. It adds a
// second log ([Shadow]) beside b.Log, into which the mirror then writes the visible records again. Any unfinished rebuild is abandoned, and
// its batches stay hidden.
//
// Call Beside directly after truncating b.Log, before anything more is mirrored. Store both changes in one ledger write.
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

	// anew says that the rebuild restores every key's value. For that, all its records must come from the source, beginning at the source's
	// log start. A rebuild that leaves the first records in place (s.Keep) qualifies only if an earlier such rebuild wrote those records. A
	// rebuild that reads the destination's own log (s.Local) never qualifies, because the cleaner may have removed values from that log.
	fromStart := !s.Keep || (b.Shadow != nil && b.Shadow.Anew)
	anew := !s.Local && fromStart
	b.Shadow = &Shadow{Log: *n, Target: s.Target, Local: s.Local, Anew: anew}
	b.Lacks = b.Lacks || s.Local
	b = b.WithWork(n)
	return b, b.ValidateShadow()
}

// Work returns the log that the mirror writes to. Normally that is b.Log, which clients read. While a compacted partition is being rebuilt,
// it is the log that will replace b.Log (b.Shadow).
func (b Book) Work() *Log {
	if b.Shadow != nil {
		return &b.Shadow.Log
	}
	return b.Log
}

// WithWork returns b with l as the log that the mirror writes to. Normally l simply becomes b.Log.
//
// While a compacted partition is being rebuilt, l becomes the log that will replace b.Log (b.Shadow). WithWork then advances b.Log's start
// offset to that of l. It also makes the two logs agree on the counters that belong to the whole partition: Bump, MaxEpoch and LastGen.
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

// ViewLost handles a loss of records on the destination while a compacted partition is being rebuilt. It truncates b.Log, which clients
// still read, to c.T. The rebuild still copies up to the original offset, so clients see the lower log end only until the rebuild is
// complete.
func (b Book) ViewLost(c CutTo) (Book, error) {
	n, err := b.Log.Cut(c.T, c.PEnd, c.PEpoch, c.Gen)
	if err != nil {
		return b, err
	}
	// b.Pairs says up to which offsets this log equals other clusters' logs. The records that replace the lost ones may be different, so
	// these offsets must not stay above the truncation offset.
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

// Due reports whether the rebuild of a compacted partition may be complete. position is the first source offset that the rebuild has not
// copied yet. Due returns true once position has reached s.Target, the offset at which the rebuild should end. A source that has lost
// records may end below s.Target, so Due also returns true at the source's log end, sourceEnd (-1 if unknown).
//
// The caller then uses a [Truncation] to check that the source still has all records that clients see. If the source has them and position
// is below s.Target, the rebuild must continue.
func (s *Shadow) Due(position, sourceEnd int64) bool {
	switch {
	case s == nil || s.Local:
		// Either no rebuild is under way, or the rebuild reads from the destination and so doesn't depend on the source's offsets.
		return false
	case position >= s.Target:
		return true
	}
	// The replacement log is below its target, but the source may have nothing more to copy.
	return sourceEnd >= 0 && position >= sourceEnd
}

// WantsAnew reports whether a truncation to t forces the rebuild of a compacted partition to start again, from the source's log start. That
// is necessary if the rebuild has left the log's first records in place instead of copying them from the source. Some keys may be missing
// from those records: the cleaner removes a key's old value when a newer one exists, and the truncation may hide the newer one.
func (b Book) WantsAnew(t int64) bool {
	return b.Shadow != nil && !b.Shadow.Anew && t < b.Log.Open().VStart
}

// Switch completes the rebuild of a compacted partition: the newly written log (b.Shadow) replaces the log that clients read. Switch also
// raises the leader epoch that clients see, so that consumers validate their positions.
//
// The caller must have confirmed with a [Truncation] that the two logs don't diverge below t. Switch keeps the whole leader epoch history
// below t, so consumers' positions below t stay valid. That includes the epochs whose records compaction has removed.
//
// If t is below the end of the old log, the replacement acts as a truncation. Switch then lowers the offsets up to which the log is known
// to equal other clusters' logs (b.Pairs).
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
	chain := visible.ChainBelow(t)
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

// ValidateShadow checks the state of a compacted partition that is being rebuilt. It returns an error if the newly written log (b.Shadow)
// is inconsistent with the log that clients read (b.Log).
func (b Book) ValidateShadow() error { return b.Shadow.Validate(b.Log) }

// Validate returns an error if s, the log that a rebuild is writing, is inconsistent with visible, the log that clients read. A nil s is
// valid.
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
	var shown generations
	for _, q := range visible.Spans {
		if q.Kind == Mirrored && q.Gen >= 0 {
			shown.add(q.Gen)
		}
	}
	for i := range s.Log.Spans {
		q := &s.Log.Spans[i]
		if q.Kind == Mirrored && q.PStart >= o.PStart && shown.has(q.Gen) {
			return fmt.Errorf("epoch: generation %d serves the shadow and the log shown", q.Gen)
		}
	}
	return nil
}

// HasGeneration reports whether the number g is in use in l. Each mirrored range of the log ([Span]) has such a number, its generation,
// which its batches have in their headers.
func (l *Log) HasGeneration(g int16) bool {
	for i := range l.Spans {
		if l.Spans[i].Kind == Mirrored && l.Spans[i].Gen == g {
			return true
		}
	}
	return false
}
