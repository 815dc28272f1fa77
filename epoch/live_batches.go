package epoch

// Verdict classifies a physical batch. Clients may see only Live batches.
//
// The broker's log has physical offsets (P), and clients see virtual ones (V). A span is a stretch of the log with one mapping
// between them, and only the newest span is open for writes. A mirrored span holds batches whose headers the mirror has stamped
// with their virtual offsets and the span's number, its generation. A native span holds what clients have written after a
// failover.
type Verdict uint8

// These are the verdicts. The zero value is not a verdict.
const (
	Live           Verdict = iota + 1
	DeadGeneration         // stamped by another generation than the span's: a late or a cut write
	DeadEpoch              // the physical epoch doesn't fit the span or, in a closed native span, the chain
	DeadRange              // p or v lies outside of every span, or outside of its span
	Foreign                // unstamped in a mirrored span: a direct write
	Late                   // stamped in a native span
	Hidden                 // a rewrite's padding, or the batch with which earlier releases opened a native span
	Duplicate              // lower v than the chain has reached
	Gap                    // follows a lost batch of its generation, so it does not chain
	Invalid                // has flags or numbers that this version doesn't know; readers refuse it with a reason
	Below                  // live, but ends at or below the position of a reader that is not exact
)

var verdictNames = [...]string{
	"none", "live", "dead-generation", "dead-epoch", "dead-range", "foreign", "late", "hidden", "duplicate", "gap", "invalid", "below",
}

// String returns the verdict's name for logs and metric labels.
func (v Verdict) String() string {
	if int(v) < len(verdictNames) {
		return verdictNames[v]
	}
	return "unknown"
}

// Placed locates a batch in both logs. If the batch is not live, V and Epoch merely repeat its stamp.
type Placed struct {
	Span    int   // index in Log.Spans, -1 for none
	P, PEnd int64 // physical [P, PEnd)
	V, VEnd int64 // virtual [V, VEnd); VEnd is the chain end when VCount is not known
	Epoch   int32 // leader epoch to show in the batch
}

// Classify applies every rule for a live batch but the chain, which needs the
// batches before b (see Walker). It does not allocate.
func (l *Log) Classify(b Batch) (Placed, Verdict) {
	return l.classify(l.SpanAtP(b.P), &b)
}

func (l *Log) classify(i int, b *Batch) (Placed, Verdict) {
	pl := Placed{Span: i, P: b.P, PEnd: b.P + b.Count, V: b.V, VEnd: b.V + b.Count, Epoch: b.Epoch}
	if !b.Stamped {
		pl.V = -1
		pl.VEnd = -1
		pl.Epoch = -1
	} else if b.Flags&FlagRenumbered != 0 {
		pl.VEnd = b.V + max(b.VCount, b.Count)
	}
	if i < 0 {
		return pl, DeadRange
	}
	s := &l.Spans[i]
	if s.Kind == Native {
		return l.classifyNative(i, s, b, pl)
	}
	switch {
	case !b.Stamped:
		return pl, Foreign
	case b.Gen != s.Gen:
		return pl, DeadGeneration
	case b.PEpoch != s.PEpoch:
		return pl, DeadEpoch
	case b.Flags&FlagHidden != 0:
		return pl, Hidden
	case b.Flags&^KnownFlags != 0, b.Count <= 0, b.Epoch < 0, b.V < 0, b.ChainEnd() > MaxVirtualOffset+1:
		return pl, Invalid
	case b.V < s.VStart || b.ChainEnd() > l.vLimit(i): // uses only the header, so that all readers agree
		return pl, DeadRange
	}
	return pl, Live
}

// classifyNative classifies a batch in the native span s, whose index is i. b.PEpoch is the leader epoch that the broker has
// written into the batch, and least is the lowest that a client's batch in s can have.
func (l *Log) classifyNative(i int, s *Span, b *Batch, pl Placed) (Placed, Verdict) {
	if b.Stamped {
		if b.Flags&FlagHidden != 0 {
			return pl, Hidden
		}
		return pl, Late
	}
	least := s.PEpoch
	if i+1 == len(l.Spans) {
		least = l.NativeEpoch()
	}
	switch {
	case b.PEpoch >= 0 && b.PEpoch < least:
		// No client can have written the batch in this span. It comes from an outdated replica that has won an unclean election.
		return pl, DeadEpoch
	case i+1 < len(l.Spans) && b.PEpoch > l.Spans[i+1].PEpoch:
		// The batch has a later leader epoch than the next span began with, so it was written after this span was closed. It
		// has taken the place of records that the destination had lost (F4c).
		return pl, DeadEpoch
	}

	pl.V = b.P - s.PStart + s.VStart
	pl.VEnd = pl.V + b.Count
	pl.Epoch = b.PEpoch
	if b.PEpoch >= 0 {
		pl.Epoch += s.Bump
	}
	switch {
	case b.Count <= 0:
		return pl, Invalid
	case pl.VEnd > l.vLimit(i):
		return pl, DeadRange
	case i+1 < len(l.Spans) && !l.sameEpoch(pl):
		return pl, DeadEpoch
	}
	return pl, Live
}

// sameEpoch reports whether a batch in a closed native span has the epoch that the chain recorded for its offset. The
// two can differ after the unclean election of a replica that has other records at those offsets.
func (l *Log) sameEpoch(pl Placed) bool {
	e := l.Chain.At(max(pl.V, l.Start))
	return e == -1 || e == pl.Epoch || pl.Epoch < 0
}

// Walker classifies batches in physical order and also checks the chain. A batch chains if its predecessor's chain end
// plus its hole equals its virtual offset. A Walker belongs to one Log snapshot and is not safe for concurrent use.
// Next does not allocate.
type Walker struct {
	l       *Log
	span    int
	end     int64 // V()
	expect  int64 // chain end, or the reader's position while loose
	start   bool  // the initial value of loose in the span that holds the start position
	loose   bool  // no live batch of this span has been seen yet
	broken  bool  // this span has a gap
	lenient int64
}

// Walk returns a Walker that begins at virtual offset v.
//
// If exact is set, v must be the chain end of the preceding live batch. The owner and recovery know it, and so does a
// reader that continues at the ChainEnd of an earlier walk in the same span.
//
// Otherwise v may be any position of a reader. The first batch shown must hold v, reach down to v with its hole, or
// have the hole HoleMore. From there on the chain is exact. v must not lie above the virtual end, which only an exact
// walk can find.
func (l *Log) Walk(v int64, exact bool) *Walker {
	return &Walker{l: l, span: -2, end: v, expect: v, start: !exact}
}

// Lenient turns the chain check off for batches below physical offset p, where the cleaner may have removed whole
// batches. It returns w.
func (w *Walker) Lenient(p int64) *Walker {
	w.lenient = p
	return w
}

// V returns the virtual offset after the last live batch, or the start position if there has been none.
func (w *Walker) V() int64 { return w.end }

// ChainEnd returns the offset from which the next batch's hole counts. It equals V, except after a renumbered batch and
// at a span's start.
func (w *Walker) ChainEnd() int64 { return w.expect }

// Broken reports whether the walker has found a gap in its current span.
func (w *Walker) Broken() bool { return w.broken }

// Next classifies the next batch. After a Gap, every otherwise live batch of that generation is a Gap too.
//
// A renumbered batch without VCount may end, by its header, at or below the reader's position. Next returns it as Live
// with VEnd <= V(), because only its records show whether it holds the position.
func (w *Walker) Next(b Batch) (Placed, Verdict) {
	l := w.l
	i := w.span
	// Most batches lie in the same span as the one before, which saves the search.
	if !l.spanHoldsP(i, b.P) {
		i = l.SpanAtP(b.P)
		if i != w.span {
			w.enter(i)
		}
	}
	pl, v := l.classify(i, &b)
	switch {
	case v != Live:
		return pl, v
	case l.Spans[i].Kind == Native:
		if pl.VEnd <= w.end {
			return pl, Below
		}
		w.end = pl.VEnd
		w.expect = pl.VEnd
		w.loose = false
		return pl, Live
	}
	return pl, w.chain(&b, pl.VEnd)
}

// spanHoldsP reports whether physical offset p lies in span i. A negative i stands for no span.
func (l *Log) spanHoldsP(i int, p int64) bool {
	if i < 0 || p < l.Spans[i].PStart {
		return false
	}
	// A span ends where the next one begins, and the open span has no end.
	return i+1 >= len(l.Spans) || p < l.Spans[i+1].PStart
}

// enter begins a span. Its chain starts at VStart, unless the reader's
// position lies inside.
func (w *Walker) enter(i int) {
	w.span = i
	w.broken = false
	w.loose = w.start
	if i >= 0 && w.end <= w.l.Spans[i].VStart {
		w.expect = w.l.Spans[i].VStart
		w.loose = true
	}
}

// chain checks that no batch is missing before the otherwise live batch b, and moves the walker past it. Each stamp has the
// size of the hole before its batch, which is the number of offsets that the source left without a record. w.expect is the
// virtual offset at which that hole must begin. While w.loose is set, the walk has seen no live batch in this span, and
// w.expect is only the reader's position or the span's start.
func (w *Walker) chain(b *Batch, vEnd int64) Verdict {
	if w.broken {
		return Gap
	}
	ends := b.ChainEnd()
	switch {
	case w.loose && ends <= w.expect:
		// By its header, the batch ends at or below the reader's position.
		switch {
		case b.Flags&FlagRenumbered != 0 && b.VCount == 0:
			return Live // Only its records show whether it holds the position.
		case vEnd <= w.expect:
			return Below
		}
	case w.loose && b.mayReachDownTo(w.expect):
		// This is the walk's first live batch in this span. It or its hole may reach down to w.expect, so nothing shows a lost batch.
	case !w.loose && b.V < w.expect:
		return Duplicate
	case !w.loose && b.follows(w.expect):
		// The batch and its hole begin where the previous live batch ends, so nothing is missing.
	case b.P < w.lenient:
		// Batches are missing before this one, but the cleaner may have removed them.
	default:
		// A batch of this generation was lost, and readers must not mistake its records for a hole (H2).
		w.broken = true
		return Gap
	}

	w.loose = false
	w.expect = ends
	w.end = vEnd
	return Live
}

// mayReachDownTo reports whether b, or the hole before it, may begin at or below virtual offset v. A hole of HoleMore
// may, because the stamp doesn't tell its size.
func (b *Batch) mayReachDownTo(v int64) bool {
	return b.V <= v || b.V-int64(b.Hole) <= v || b.Hole == HoleMore
}

// follows reports whether the offsets between chainEnd and b are the hole that b's stamp declares.
func (b *Batch) follows(chainEnd int64) bool {
	if b.Hole < HoleMore && b.V-int64(b.Hole) == chainEnd {
		return true
	}
	// Of a large hole, the stamp tells only that it has at least HoleMore offsets.
	return b.Hole == HoleMore && b.V-chainEnd >= int64(HoleMore)
}
