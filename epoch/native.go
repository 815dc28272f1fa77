package epoch

import (
	"fmt"
	"slices"
)

// End is the place in the physical log at which a native span begins without a batch of Lockstep's before it.
//
// Physical offsets and epochs are the broker's, and virtual ones are those that clients see. A span is a stretch of the log
// with one mapping between them. A native span holds what clients write after a failover, and a mirrored span what the mirror
// has copied. Clients see live batches, while dead ones, such as those that were cut, are hidden.
type End struct {
	V        int64 // the span's virtual start
	P        int64 // its physical start: the end of a batch, and not above the last stable offset, so no transaction is open there (H9)
	LivePEnd int64 // where the live batches below P end, or -1 if none is left
	Leader   int32 // the destination's leader epoch, under which all this was read
	Last     int32 // the physical epoch of the batch that ends at P, or -1 if the log begins there
	// Compacted says that the cleaner may remove that batch.
	Compacted bool
}

// OpenAtEnd is OpenNative for a span that no batch opens, so that it shifts no offset.
//
// The batch before the span anchors it. Two Kafka logs with the same epoch at one offset are equal up to that offset,
// so the span takes that batch's epoch as its PEpoch, and NativeLost can tell whether the log below is whole (H4). The
// chain gets the leader's epoch, which no client's batch can be older than.
func (l *Log) OpenAtEnd(e End, step int32) (*Log, error) {
	anchor := e.Last
	switch {
	case e.P == 0:
		anchor = 0
	case anchor < 0:
		anchor = e.Leader
	}

	// A leader epoch never falls. If e.Leader is lower than that of the batch before the span, or than that of the newest span
	// so far, it was read from stale metadata or from another topic. step raises the epoch that clients see, which must not
	// fall either.
	o := l.Open()
	staleLeader := e.Leader < anchor || (o != nil && e.Leader < o.PEpoch)
	if step < 0 || staleLeader {
		return nil, fmt.Errorf("epoch: no span opens under physical epoch %d with bump step %d: "+
			"stale metadata, or the destination topic was re-created", e.Leader, step)
	}

	below, t, err := l.below(e, anchor)
	if err != nil {
		return nil, err
	}
	bump := nativeBump(l, e.Leader, step)
	n, err := below.open(t, e.P, Span{Kind: Native, PEpoch: anchor, Bump: bump})
	if err != nil {
		return nil, err
	}
	n.Bump = bump
	if len(n.Spans) == 1 && len(l.Spans) > 0 && n.Open().VStart > max(l.Spans[0].VStart, l.Start) {
		// The log has no record. Its start must stay all the same, or readers that wait there would be reset.
		front, err := l.blank(0, min(l.Spans[0].PStart, e.P), anchor)
		if err != nil {
			return nil, err
		}
		n.Spans = []Span{front, n.Spans[0]}
		n.LastGen = front.Gen
	}

	closed := len(n.Spans) - 2
	if closed >= 0 && n.Spans[closed].Kind == Mirrored {
		// s is the span that the new one closes. Its PEnd says where its live batches end, so that readers can skip the dead
		// rest. It is -1 while that is unknown.
		switch s := n.Spans[closed]; {
		case s.PEnd < 0 && e.LivePEnd > s.PStart:
			// The span has live batches, and has yet to record where they end.
			n = n.WithLiveEnd(e.LivePEnd)
		case s.PEnd > max(e.LivePEnd, s.PStart):
			// A cut has hidden the span's last batches, and has left PEnd above them. A detach may later move the next span's
			// virtual start up (Level). Then only PEnd keeps those batches hidden.
			n = n.WithLiveEnd(e.LivePEnd)
		}
	}
	// Earlier releases began each native span with a hidden batch. Unmarked is stored only where they would misread a span without one.
	n.Open().Unmarked = n.misleadsEarlierReleases(closed, e)
	return n.WithEpoch(e.Leader+bump, n.Open().VStart), nil
}

// misleadsEarlierReleases reports whether the native span at e would mislead the releases that expect a batch to open
// it. closed is the index of the span before it, or negative if there is none.
func (l *Log) misleadsEarlierReleases(closed int, e End) bool {
	switch {
	case e.Compacted:
		return true // They would take the cleaner's removal of the batch before the span for a loss (H4).
	case closed < 0:
		return false
	case l.Spans[closed].PStart == e.P:
		return true // The span before has no batch, and they reject two spans that begin at the same physical offset.
	}
	// If exactly one dead record lies before the span, they would take it for their own hidden batch. They would then not
	// notice that compaction can keep it in place of a live record (M17).
	return l.packedEnd(closed) == e.P-1 && e.P > 0
}

// below returns l with only the spans that can stay before a native span at e, and that span's virtual start.
func (l *Log) below(e End, anchor int32) (_ *Log, t int64, _ error) {
	// These spans have no batch in the log, either because none was written or because the destination has lost them.
	empty := slices.IndexFunc(l.Spans, func(s Span) bool { return s.PStart >= e.P || s.PEpoch > anchor })
	if empty < 0 {
		return l, e.V, nil
	}
	t = e.V
	if lost := slices.IndexFunc(l.Spans, func(s Span) bool { return s.PStart > e.P }); lost >= 0 {
		t = min(t, l.Spans[lost].VStart) // a new span must not begin above one that it replaces (H5)
	}
	if empty == 0 || t <= l.Spans[empty].VStart {
		return l.clone(empty), t, nil
	}
	// The source's markers have moved t above the start of an empty span. That start may be all that keeps cut batches
	// dead, so an empty generation takes those in.
	live := e.LivePEnd
	if s := &l.Spans[empty-1]; s.Kind == Native {
		live = min(live, l.packedEnd(empty-1))
	} else if s.PEnd >= 0 {
		live = min(live, s.PEnd)
	}
	first := slices.IndexFunc(l.Spans[:empty], func(s Span) bool { return s.PStart >= live })
	if first < 0 {
		first = empty
	}
	n := l.clone(first)
	if first == 0 || live >= e.P {
		return n, t, nil
	}
	if s := n.Open(); s.Kind == Mirrored || s.PEnd > live {
		s.PEnd = live
	}
	dead, err := l.blank(first, live, anchor)
	n.Spans = append(n.Spans, dead)
	n.LastGen = dead.Gen
	return n, t, err
}

// blank returns a closed span that takes the place of span i, begins at physical offset p, and has no live batch.
func (l *Log) blank(i int, p int64, pe int32) (Span, error) {
	gen, err := l.NextGeneration(nil)
	return Span{Kind: Mirrored, Gen: gen, VStart: l.Spans[i].VStart, PStart: p, PEpoch: pe, PEnd: p}, err
}

// packedEnd returns where the live batches of the closed span i end if no dead ones lie between them, or -1 if that is
// unknown.
func (l *Log) packedEnd(i int) int64 {
	s := &l.Spans[i]
	end := s.PStart + l.Spans[i+1].VStart - s.VStart // exact for a native span
	if s.Kind == Mirrored {
		end = min(end, s.PEnd)
	}
	return end
}

// DeadAfter reports whether dead records may follow the live ones of the closed span i. The record with which earlier
// releases opened a native span doesn't count, because it has a key of its own.
func (l *Log) DeadAfter(i int) bool {
	end := l.packedEnd(i)
	next := &l.Spans[i+1]
	if end >= 0 && next.Kind == Native && !next.Unmarked {
		end++
	}
	return end < 0 || end < next.PStart
}

// NativeEpoch returns the lowest physical epoch that a client's batch in the open native span can have. It lies above
// the span's PEpoch if the destination has had an election since the batch before the span. Batches of the epochs in
// between come from a replica's stale tail, and are dead.
func (l *Log) NativeEpoch() int32 {
	s := l.Open()
	if n := len(l.Chain); n > 0 && s.Bump > 0 && l.Chain[n-1].Start <= s.VStart {
		return max(s.PEpoch, l.Chain[n-1].Epoch-s.Bump)
	}
	return s.PEpoch
}
