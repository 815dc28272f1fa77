package epoch

// Verdict is the classification of one batch in the destination broker's log: either the batch is visible to clients (Live), or the value
// gives the reason why the proxy hides it. It has nothing to do with the verdict of `lockstep status`.
type Verdict uint8

// These are the classifications of a batch. The zero value is not a classification.
const (
	Live Verdict = iota + 1
	// the batch's header has the number of another range of the log (span), because the batch was delayed or truncated
	DeadGeneration
	// the broker's leader epoch in the batch doesn't fit the batch's span or, in an older span of clients' writes, the epoch history
	DeadEpoch
	DeadRange // the broker's or the source's offset of the batch lies outside of every span, or outside of its own span
	Foreign   // a batch in a mirrored range that the mirror didn't write: a client has bypassed the proxy
	Late      // a mirrored batch that arrived after the failover, in the range that clients write
	Hidden    // padding that a detach wrote, or the batch that earlier releases appended at a failover
	Duplicate // the batch's source offset is below the end of the previous visible batch
	Gap       // an earlier batch of the same span was lost, so this batch doesn't continue the log
	Invalid   // the batch has flags or numbers that this version doesn't support; readers refuse it with a reason
	Below     // the batch is visible, but ends at or below the reader's position, so the reader doesn't need it
)

var verdictNames = [...]string{
	"none", "live", "dead-generation", "dead-epoch", "dead-range", "foreign", "late", "hidden", "duplicate", "gap", "invalid", "below",
}

// String returns the classification's name for logs and metric labels.
func (v Verdict) String() string {
	if int(v) < len(verdictNames) {
		return verdictNames[v]
	}
	return "unknown"
}

// Placed is the location of one batch, both in the broker's offsets (P) and in the offsets that clients see (V), together with the leader
// epoch that clients see. For a hidden batch, V and Epoch merely repeat what the mirror wrote into the batch's header.
type Placed struct {
	Span    int   // the index in Log.Spans, or -1 if no span contains the batch
	P, PEnd int64 // the broker's offsets, [P, PEnd)
	V, VEnd int64 // clients' offsets, [V, VEnd); VEnd is Batch.ChainEnd if Batch.VCount is not known
	Epoch   int32 // the leader epoch that clients see in the batch
}

// Classify decides whether clients may see b. It applies every rule except the check that no batch is missing before b, which needs the
// preceding batches (see Walker). It does not allocate.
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

// classifyNative classifies a batch in the range s, which clients wrote after a failover. i is the index of s in l.Spans.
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
		// The batch's leader epoch is higher than the epoch with which the next span began, so the batch was written after this span was
		// closed. The batch lies at offsets whose records the destination had lost (F4c).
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

// sameEpoch reports whether a batch has the leader epoch that the log's epoch history lists for its offset. It is used for batches that
// clients wrote, in any range of the log but the newest. The two epochs can differ after the unclean election of a replica that has other
// records at these offsets.
func (l *Log) sameEpoch(pl Placed) bool {
	e := l.Chain.At(max(pl.V, l.Start))
	return e == -1 || e == pl.Epoch || pl.Epoch < 0
}

// Walker is an iterator that decides which batches of a mirrored partition are visible to clients. It gets the batches in the order of the
// broker's log, so it also detects duplicates and lost batches. Each mirrored batch must begin where the previous one ends, apart from the
// hole that its header declares.
//
// A Walker belongs to one snapshot of a [Log], and is not safe for concurrent use. Next does not allocate.
type Walker struct {
	l            *Log
	span         int
	end          int64 // the offset after the last visible batch, or the start position
	expect       int64 // the offset at which the next batch's hole must begin; the reader's position while inexact is set
	startInexact bool  // the initial value of inexact in the span that contains the start position
	inexact      bool  // the walk has not yet found a visible batch in this span
	gapFound     bool  // a batch of this span is missing
	cleanedBelow int64
}

// Walk returns a Walker that begins at the clients' offset v.
//
// If exact is set, v must be the [Batch.ChainEnd] of the preceding visible batch. The mirror and its recovery have that offset. So does a
// reader that continues an earlier walk in the same [Span].
//
// Otherwise v may be any position of a reader. The first visible batch, or the hole before it, must then contain v. A hole of unknown size
// (HoleMore) is accepted too. From that batch on, the check for missing batches is exact. v must not lie above the end of the last visible
// batch, which only an exact walk can find.
func (l *Log) Walk(v int64, exact bool) *Walker {
	return &Walker{l: l, span: -2, end: v, expect: v, startInexact: !exact}
}

// Lenient turns off the check for missing batches below the broker's offset p, where the cleaner may have removed whole batches. It returns
// w.
func (w *Walker) Lenient(p int64) *Walker {
	w.cleanedBelow = p
	return w
}

// V returns the clients' offset after the last visible batch, or the start position if no batch has been visible yet.
func (w *Walker) V() int64 { return w.end }

// ChainEnd returns the offset at which the hole before the next batch must begin. It equals V, except at the start of a [Span], and after a
// batch whose records the mirror has renumbered.
func (w *Walker) ChainEnd() int64 { return w.expect }

// Broken reports whether the walker has found that a batch of its current span is missing.
func (w *Walker) Broken() bool { return w.gapFound }

// Next classifies the next batch. Once it has found a missing batch (Gap), it returns Gap for every later batch of the same [Span] that
// would otherwise be visible.
//
// If the mirror has renumbered a batch's records and b.VCount is unknown, the header may show an end at or below the reader's position.
// Next returns such a batch as Live with VEnd <= V(), because only the records show whether the batch contains the position.
func (w *Walker) Next(b Batch) (Placed, Verdict) {
	l := w.l
	i := w.span
	// Most batches lie in the same span as the previous batch, which saves the search.
	if !l.spanHoldsP(i, b.P) {
		i = l.SpanAtP(b.P)
		if i != w.span {
			w.enterSpan(i)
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
		w.inexact = false
		return pl, Live
	}
	return pl, w.checkContinuity(&b, pl.VEnd)
}

// spanHoldsP reports whether the broker's offset p lies in the range l.Spans[i]. It returns false if i is negative.
func (l *Log) spanHoldsP(i int, p int64) bool {
	if i < 0 || p < l.Spans[i].PStart {
		return false
	}
	// A span ends where the next span begins, and the newest span has no end.
	return i+1 >= len(l.Spans) || p < l.Spans[i+1].PStart
}

// enterSpan moves the walker into the range Spans[i] of its log. The range's first batch is expected at its start offset, unless the
// reader's position lies inside the range.
func (w *Walker) enterSpan(i int) {
	w.span = i
	w.gapFound = false
	w.inexact = w.startInexact
	if i >= 0 && w.end <= w.l.Spans[i].VStart {
		w.expect = w.l.Spans[i].VStart
		w.inexact = true
	}
}

// checkContinuity checks that no batch is missing before b, which passes all other checks, and advances the walker past b. The header of
// each mirrored batch has the size of the hole before it, which is the number of source offsets without a record. That hole must begin at
// w.expect. While w.inexact is set, w.expect is only the reader's position or the span's start.
func (w *Walker) checkContinuity(b *Batch, vEnd int64) Verdict {
	if w.gapFound {
		return Gap
	}
	ends := b.ChainEnd()
	switch {
	case w.inexact && ends <= w.expect:
		// By its header, the batch ends at or below the reader's position.
		switch {
		case b.Flags&FlagRenumbered != 0 && b.VCount == 0:
			return Live // Only the batch's records show whether it contains the position.
		case vEnd <= w.expect:
			return Below
		}
	case w.inexact && b.mayReachDownTo(w.expect):
		// This is the walk's first visible batch in this span. The batch or its hole may reach down to w.expect, so nothing indicates a
		// lost batch.
	case !w.inexact && b.V < w.expect:
		return Duplicate
	case !w.inexact && b.follows(w.expect):
		// The hole before the batch begins where the previous visible batch ends, so nothing is missing.
	case b.P < w.cleanedBelow:
		// Batches are missing before this one, but the cleaner may have removed them.
	default:
		// A batch of this span was lost, and readers must not mistake its offsets for a hole (H2).
		w.gapFound = true
		return Gap
	}

	w.inexact = false
	w.expect = ends
	w.end = vEnd
	return Live
}

// mayReachDownTo reports whether b, or the hole before it, may begin at or below the clients' offset v. That is always possible for a hole
// of HoleMore, whose exact size is not stored.
func (b *Batch) mayReachDownTo(v int64) bool {
	return b.V <= v || b.V-int64(b.Hole) <= v || b.Hole == HoleMore
}

// follows reports whether the offsets between chainEnd and b are exactly the hole that b's header declares.
func (b *Batch) follows(chainEnd int64) bool {
	if b.Hole < HoleMore && b.V-int64(b.Hole) == chainEnd {
		return true
	}
	// For a large hole, the header says only that it has at least HoleMore offsets.
	return b.Hole == HoleMore && b.V-chainEnd >= int64(HoleMore)
}
