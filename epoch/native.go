package epoch

import (
	"fmt"
	"slices"
)

// End describes the end of a partition's log at a failover, both in the broker's offsets and in those that clients see. [Log.OpenAtEnd]
// begins the range for clients' writes exactly at this place, so the failover doesn't have to append a batch of its own.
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

// OpenAtEnd opens the range of the log (span) that clients write to after a failover. Unlike OpenNative, it is for a failover that appends
// no batch of its own, and so shifts no offset.
//
// The new span's PEpoch is the epoch of the batch just before the span. Two Kafka logs with the same epoch at one offset are equal up to
// that offset. So NativeLost can later use PEpoch to detect a loss below the span (H4). The epoch history gets the current leader's epoch,
// because no client's batch can have an older one.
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
		// The log has no record, but its start offset must not rise, or consumers that wait at that offset would be reset. So an empty
		// first span preserves the start offset.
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
			// A truncation has hidden the span's last batches, and PEnd still lies above them. For now, the next span's start offset
			// (VStart) hides these batches. But a detach may raise that offset, so PEnd must be lowered to keep them hidden.
			n = n.WithLiveEnd(e.LivePEnd)
		}
	}
	// Earlier releases appended a hidden batch at each failover. Unmarked is set only if these releases would misread a span that has no
	// such batch before it.
	n.Open().Unmarked = n.misleadsEarlierReleases(closed, e)
	return n.WithEpoch(e.Leader+bump, n.Open().VStart), nil
}

// misleadsEarlierReleases reports whether earlier releases of Lockstep would misread the range for clients' writes that begins at e. These
// releases expect a hidden batch before such a range. closed is the index of the previous range in l.Spans, or negative if there is none.
func (l *Log) misleadsEarlierReleases(closed int, e End) bool {
	switch {
	case e.Compacted:
		return true // If the cleaner removes the batch before the span, earlier releases would mistake that for a loss (H4).
	case closed < 0:
		return false
	case l.Spans[closed].PStart == e.P:
		// The previous span has no batch, and earlier releases reject two spans that begin at the same offset of the broker.
		return true
	}
	// If exactly one hidden record lies before the span, earlier releases would mistake it for the batch that they append themselves. They
	// would then not notice that compaction can keep this record in place of a visible one (M17).
	return l.packedEnd(closed) == e.P-1 && e.P > 0
}

// spansBelow returns l with only the ranges (spans) that can stay when a failover opens a new span at e. t is the offset at which the new
// span starts for clients.
func (l *Log) spansBelow(e End, lastEpoch int32) (_ *Log, t int64, _ error) {
	// The spans from this index on have no batch in the log, either because none was written or because the destination has lost them.
	empty := slices.IndexFunc(l.Spans, func(s Span) bool { return s.PStart >= e.P || s.PEpoch > lastEpoch })
	if empty < 0 {
		return l, e.V, nil
	}
	t = e.V
	if lost := slices.IndexFunc(l.Spans, func(s Span) bool { return s.PStart > e.P }); lost >= 0 {
		t = min(t, l.Spans[lost].VStart) // a new span must not begin above a span that it replaces (H5)
	}
	if empty == 0 || t <= l.Spans[empty].VStart {
		return l.clone(empty), t, nil
	}
	// The mirror has skipped transaction markers of the source, so t lies above the start of an empty span. That empty span is dropped, but
	// its start offset may be all that keeps truncated batches hidden. So a new span without visible batches must cover the truncated
	// batches.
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

// emptySpan returns a range of the log without visible batches, to replace l.Spans[i]. The range begins and ends at the broker's offset p.
func (l *Log) emptySpan(i int, p int64, pe int32) (Span, error) {
	gen, err := l.NextGeneration(nil)
	return Span{Kind: Mirrored, Gen: gen, VStart: l.Spans[i].VStart, PStart: p, PEpoch: pe, PEnd: p}, err
}

// packedEnd returns the broker's offset at which the visible batches of the range l.Spans[i] end, assuming that no hidden batches lie
// between them. It returns -1 if that offset is unknown. The range must not be the newest.
func (l *Log) packedEnd(i int) int64 {
	s := &l.Spans[i]
	end := s.PStart + l.Spans[i+1].VStart - s.VStart // exact for a span that clients wrote
	if s.Kind == Mirrored {
		end = min(end, s.PEnd)
	}
	return end
}

// DeadAfter reports whether hidden records may follow the visible records of the range l.Spans[i], which must not be the newest. It ignores
// the record that earlier releases appended at a failover. That record has a unique key, so compaction can't keep it in place of another.
func (l *Log) DeadAfter(i int) bool {
	end := l.packedEnd(i)
	next := &l.Spans[i+1]
	if end >= 0 && next.Kind == Native && !next.Unmarked {
		end++
	}
	return end < 0 || end < next.PStart
}

// NativeEpoch returns the lowest leader epoch of the broker that a client's batch can have since the last failover. Usually that is the
// PEpoch of the log's newest range. It is higher if the destination had an election between its last batch and the failover. Batches with
// an epoch in between come from an outdated replica, and are hidden.
func (l *Log) NativeEpoch() int32 {
	s := l.Open()
	if n := len(l.Chain); n > 0 && s.Bump > 0 && l.Chain[n-1].Start <= s.VStart {
		return max(s.PEpoch, l.Chain[n-1].Epoch-s.Bump)
	}
	return s.PEpoch
}
