package epoch

import (
	"fmt"
	"slices"
)

// End describes the end of a partition's log at a failover, both in the broker's offsets and in those that clients see. [Log.OpenAtEnd]
// makes clients' writes begin exactly at this place.
type End struct {
	V int64 // the offset, as clients see it, at which their writes will begin
	// P is the broker's offset at which clients' writes will begin. It is the end of a batch, and is not above the last stable offset, so
	// no transaction is open below it (H9).
	P        int64
	LivePEnd int64 // the broker's offset at which the visible batches below P end, or -1 if none is left
	Leader   int32 // the destination's leader epoch under which these values were read
	Last     int32 // the broker's epoch of the batch that ends at P, or -1 if the log begins at P
	// Compacted says that the log cleaner may remove the batch that ends at P.
	Compacted bool
}

// OpenAtEnd opens the range of the log (span) that clients write to after a failover. The span begins directly at the log's end, e.
// (OpenNative is for a failover that first appends a hidden batch, which shifts the broker's offsets.)
//
// The span stores the broker's leader epoch of the batch just before it. [Log.NativeLost] later checks that the broker still has this epoch
// at that offset, which proves that no earlier record was lost (H4). The log's epoch history gets the current leader's epoch, because no
// client's batch can have an older one.
func (l *Log) OpenAtEnd(e End, step int32) (*Log, error) {
	lastEpoch := e.Last
	switch {
	case e.P == 0:
		lastEpoch = 0
	case lastEpoch < 0:
		lastEpoch = e.Leader
	}

	// A leader epoch never falls. So e.Leader must not be lower than the epoch of the batch before the span, or than the epoch of the
	// newest span so far. A lower epoch was read from stale metadata or from another topic. step must not be negative, because the epoch
	// that clients see must not fall either.
	o := l.Open()
	staleLeader := e.Leader < lastEpoch || (o != nil && e.Leader < o.PEpoch)
	if step < 0 || staleLeader {
		return nil, fmt.Errorf("epoch: no span opens under physical epoch %d with bump step %d: "+
			"stale metadata, or the destination topic was re-created", e.Leader, step)
	}

	below, t, err := l.spansBelow(e, lastEpoch)
	if err != nil {
		return nil, err
	}
	bump := nativeBump(l, e.Leader, step)
	n, err := below.openSpan(t, e.P, Span{Kind: Native, PEpoch: lastEpoch, Bump: bump})
	if err != nil {
		return nil, err
	}
	n.Bump = bump
	if len(n.Spans) == 1 && len(l.Spans) > 0 && n.Open().VStart > max(l.Spans[0].VStart, l.Start) {
		// Only the new span is left, and it begins above the old log start. The log start that clients see would rise with it, and
		// consumers that wait at the old start would be reset. So put an empty span in front, which keeps the old start.
		leading, err := l.emptySpan(0, min(l.Spans[0].PStart, e.P), lastEpoch)
		if err != nil {
			return nil, err
		}
		n.Spans = []Span{leading, n.Spans[0]}
		n.LastGen = leading.Gen
	}

	closed := len(n.Spans) - 2
	if closed >= 0 && n.Spans[closed].Kind == Mirrored {
		// s is the span before the new one. Its PEnd says where its visible batches end, so that readers can skip the hidden rest. PEnd is
		// -1 while that offset is unknown.
		switch s := n.Spans[closed]; {
		case s.PEnd < 0 && e.LivePEnd > s.PStart:
			// The span has visible batches, and their end is not stored yet.
			n = n.WithLiveEnd(e.LivePEnd)
		case s.PEnd > max(e.LivePEnd, s.PStart):
			// A truncation has hidden the span's last batches, but PEnd still includes these batches. For now they stay hidden, because
			// their offsets are at or above the first offset of the next span. A detach may raise that first offset to match the broker's.
			// So lower PEnd, to keep the batches hidden in that case too.
			n = n.WithLiveEnd(e.LivePEnd)
		}
	}
	// Earlier releases of Lockstep appended a hidden batch at each failover, and expect one before this span. Unmarked says that there is
	// none. It is set only where that expectation would make these releases misread the log.
	n.Open().Unmarked = n.misleadsEarlierReleases(closed, e)
	return n.WithEpoch(e.Leader+bump, n.Open().VStart), nil
}

// misleadsEarlierReleases reports whether earlier releases of Lockstep would misread the log after a failover at e. These releases appended
// a hidden batch at each failover, and expect to find one before clients' writes. closed is the index in l.Spans of the range that the
// failover has ended, or negative if there is none.
func (l *Log) misleadsEarlierReleases(closed int, e End) bool {
	switch {
	case e.Compacted:
		// The cleaner may remove the last batch before clients' writes, and earlier releases would mistake that for a loss of records (H4).
		return true
	case closed < 0:
		return false
	case l.Spans[closed].PStart == e.P:
		// The previous span has no batch, and earlier releases reject two spans that begin at the same offset of the broker.
		return true
	}
	// Earlier releases appended one harmless hidden record at each failover. If exactly one hidden record precedes clients' writes, they
	// would mistake it for that harmless record. But this record may have the same key as a visible one, which the cleaner would then
	// remove (M17).
	return l.packedEnd(closed) == e.P-1 && e.P > 0
}

// spansBelow prepares l for a failover at the log end e. It returns l without its last ranges ([Span]) if they have no batch in the
// broker's log. t is the offset, as clients see it, at which their writes will begin.
func (l *Log) spansBelow(e End, lastEpoch int32) (_ *Log, t int64, _ error) {
	// The spans from this index on have no batch in the log, either because none was written or because the destination has lost them.
	empty := slices.IndexFunc(l.Spans, func(s Span) bool { return s.PStart >= e.P || s.PEpoch > lastEpoch })
	if empty < 0 {
		return l, e.V, nil
	}
	t = e.V
	if lost := slices.IndexFunc(l.Spans, func(s Span) bool { return s.PStart > e.P }); lost >= 0 {
		// The destination has lost this span. For clients, the new span must not begin above it, or records that it had truncated would
		// become visible again (H5).
		t = min(t, l.Spans[lost].VStart)
	}
	if empty == 0 || t <= l.Spans[empty].VStart {
		return l.clone(empty), t, nil
	}
	// The first empty span will be dropped, and clients' writes begin at t, above that span's start. (The offsets in between were
	// transaction markers on the source, which aren't copied.) A span's start hides all earlier batches that reach beyond it, so dropping
	// the span could make truncated batches visible again. To keep them hidden, insert a span without visible batches where the visible
	// batches end.
	visibleEnd := e.LivePEnd
	if s := &l.Spans[empty-1]; s.Kind == Native {
		visibleEnd = min(visibleEnd, l.packedEnd(empty-1))
	} else if s.PEnd >= 0 {
		visibleEnd = min(visibleEnd, s.PEnd)
	}
	first := slices.IndexFunc(l.Spans[:empty], func(s Span) bool { return s.PStart >= visibleEnd })
	if first < 0 {
		first = empty
	}
	n := l.clone(first)
	if first == 0 || visibleEnd >= e.P {
		return n, t, nil
	}
	if s := n.Open(); s.Kind == Mirrored || s.PEnd > visibleEnd {
		s.PEnd = visibleEnd
	}
	filler, err := l.emptySpan(first, visibleEnd, lastEpoch)
	n.Spans = append(n.Spans, filler)
	n.LastGen = filler.Gen
	return n, t, err
}

// emptySpan returns a [Span] that shows no batch, to replace l.Spans[i]. The new span begins and ends at the broker's offset p, under the
// broker's leader epoch pe.
func (l *Log) emptySpan(i int, p int64, pe int32) (Span, error) {
	gen, err := l.NextGeneration(nil)
	return Span{Kind: Mirrored, Gen: gen, VStart: l.Spans[i].VStart, PStart: p, PEpoch: pe, PEnd: p}, err
}

// packedEnd computes where the visible batches of the range l.Spans[i] end in the broker's log. The computation assumes that no hidden
// batch lies between visible ones. It returns -1 if the end is unknown. i must not be the last index, because the computation needs the
// start of the next range.
func (l *Log) packedEnd(i int) int64 {
	s := &l.Spans[i]
	end := s.PStart + l.Spans[i+1].VStart - s.VStart // exact for a span that clients wrote
	if s.Kind == Mirrored {
		end = min(end, s.PEnd)
	}
	return end
}

// DeadAfter reports whether hidden records may follow the visible records in l.Spans[i]. In a compacted topic, the cleaner could keep such
// records in place of visible ones with the same keys. i must not be the last index.
//
// Earlier releases of Lockstep appended one hidden record at each failover. DeadAfter ignores that record, because its key is unique.
func (l *Log) DeadAfter(i int) bool {
	end := l.packedEnd(i)
	next := &l.Spans[i+1]
	if end >= 0 && next.Kind == Native && !next.Unmarked {
		end++
	}
	return end < 0 || end < next.PStart
}

// NativeEpoch returns the broker's leader epoch at the last failover. No batch that a client has written since can have a lower epoch. A
// batch with a lower epoch among these writes comes from an outdated replica, and is hidden.
//
// Usually the result equals l.Open().PEpoch, the epoch of the last batch before the failover. It is higher if the destination had an
// election between that batch and the failover.
func (l *Log) NativeEpoch() int32 {
	s := l.Open()
	if n := len(l.Chain); n > 0 && s.Bump > 0 && l.Chain[n-1].Start <= s.VStart {
		return max(s.PEpoch, l.Chain[n-1].Epoch-s.Bump)
	}
	return s.PEpoch
}
