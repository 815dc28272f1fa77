package epoch

// Verdict is the classification of one batch in the destination broker's log: either the batch is visible to clients (Live), or the value
// gives the reason why the proxy hides it. It has nothing to do with the verdict of `lockstep status`.
type Verdict uint8

// These are the classifications of a batch. The zero value is not a classification.
const (
	Live Verdict = iota + 1
	// DeadGeneration marks a delayed or truncated batch. The mirror writes a generation number into each batch's header, and this batch
	// lies in a range of the log ([Span]) that shows only another generation.
	DeadGeneration
	// DeadEpoch marks a batch that the broker wrote under a leader epoch which is impossible at that place. The epoch contradicts either
	// the batch's range of the log ([Span]), or the stored leader epoch history.
	DeadEpoch
	DeadRange // the broker's or the source's offset of the batch lies outside of every span, or outside of its own span
	Foreign   // a batch in a mirrored range that the mirror didn't write: a client has bypassed the proxy
	Late      // a mirrored batch that arrived after the failover, in the range that clients write
	// Hidden marks a batch that Lockstep wrote for itself (FlagHidden). A detach writes such batches to advance the broker's offsets, and
	// earlier releases of Lockstep wrote one at each failover.
	Hidden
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
	// V and VEnd are the offsets that clients see, [V, VEnd). For a batch that had holes on the source, VEnd may be too low unless the
	// caller has supplied Batch.VCount.
	V, VEnd int64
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
	case b.V < s.VStart || b.ChainEnd() > l.vLimit(i):
		// The check uses the end that the batch's header shows, not the end that its records show. So every reader gets the same result,
		// whether or not it decompresses the batch.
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
		// The batch's leader epoch is older than the failover, so it is not one of the writes that clients have made since. It comes from
		// an outdated replica that has won an unclean election.
		return pl, DeadEpoch
	case i+1 < len(l.Spans) && b.PEpoch > l.Spans[i+1].PEpoch:
		// The batch's leader epoch is higher than the epoch under which the next range of the log began. So the batch was written after its
		// own range had ended. That happens if the destination loses the tail of its log, and new writes reuse the lost offsets (F4c).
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

// sameEpoch reports whether a batch has the leader epoch that the log's stored epoch history lists for its offset. The two epochs can
// differ after the unclean election of a replica that has other records at these offsets. The check is used for batches that clients wrote
// after an earlier failover. Clients' current writes can't be checked, because their epochs are not in the stored history yet.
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
	l    *Log
	span int
	end  int64 // the offset after the last visible batch, or the start position
	// expect is the source offset at which the next batch, or the hole before that batch, must begin. While inexact is set, expect is only
	// the offset from which the reader wants records.
	expect       int64
	startInexact bool // startInexact says that the walk began at an arbitrary offset, which need not be the end of a batch.
	inexact      bool // the walk has not yet found a visible batch in this span
	gapFound     bool // a batch of this span is missing
	cleanedBelow int64
}

// Walk returns a [Walker], which decides for each batch in turn whether clients see it, and detects lost batches. The walk begins at v, an
// offset as clients see it.
//
// Set exact if v is the end of the preceding visible batch, as [Batch.ChainEnd] computes it. The mirror knows that offset, and so does a
// reader that continues an earlier walk in the same [Span].
//
// Without exact, v may be any offset up to the end of the last visible batch. The first visible batch, or the hole before it, must then
// contain v, or the Walker reports a lost batch. A hole of unknown size (HoleMore) is assumed to contain v. All later batches are checked
// exactly. To find the end of the last visible batch, use an exact walk.
func (l *Log) Walk(v int64, exact bool) *Walker {
	return &Walker{l: l, span: -2, end: v, expect: v, startInexact: !exact}
}

// Lenient is for compacted logs. Normally w reports a Gap if a batch is missing. After Lenient, w tolerates missing batches below the
// broker's offset p, because the cleaner may have removed them. Lenient returns w.
func (w *Walker) Lenient(p int64) *Walker {
	w.cleanedBelow = p
	return w
}

// V returns the end of the last visible batch so far, as an offset that clients see. If no batch has been visible yet, V returns the offset
// at which the walk began.
func (w *Walker) V() int64 { return w.end }

// ChainEnd returns the source offset from which the next batch's header must count the unused offsets before that batch. Normally that is
// the end of the last visible batch ([Walker.V]). It can differ at the start of a range of the log ([Span]), and after a batch that had
// holes on the source.
func (w *Walker) ChainEnd() int64 { return w.expect }

// Broken reports whether w has found that a batch is missing from the range of the log ([Span]) that it is reading.
func (w *Walker) Broken() bool { return w.gapFound }

// Next decides whether clients see b, which must be the next batch in the broker's log. If a batch is missing before b, the result is Gap.
// All later batches in the same range of the log ([Span]) then get Gap too, instead of Live.
//
// A batch that had holes on the source may end later than its header shows. If b.VCount doesn't supply the true size, Next can't tell
// whether such a batch reaches the offset that the reader wants. It then returns Live, even if the returned VEnd is not above [Walker.V].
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

// enterSpan moves w into the range w.l.Spans[i]. Unless w has already advanced beyond the start of that range, w now expects the next batch
// at that start.
func (w *Walker) enterSpan(i int) {
	w.span = i
	w.gapFound = false
	w.inexact = w.startInexact
	if i >= 0 && w.end <= w.l.Spans[i].VStart {
		w.expect = w.l.Spans[i].VStart
		w.inexact = true
	}
}

// checkContinuity checks that no batch is missing before b, and advances w past b. The caller has made all other checks.
//
// Each mirrored batch's header says how many unused source offsets precede the batch. This hole must begin at w.expect, which normally is
// the end of the previous batch. If there is no previous batch yet (w.inexact), it is enough that b or its hole includes w.expect.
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
			// The batch had holes on the source, so it may end later than its header shows. It may still contain the offset that the reader
			// wants.
			return Live
		case vEnd <= w.expect:
			return Below
		}
	case w.inexact && b.mayReachDownTo(w.expect):
		// No earlier batch is known in this range of the log. b, or the hole before it, may include the first offset that is expected, so
		// nothing indicates a lost batch.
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

// mayReachDownTo reports whether b, or the hole before it, may begin at or below the source offset v. The header doesn't store the exact
// size of a hole of 255 or more offsets (HoleMore), so for such a hole the result is always true.
func (b *Batch) mayReachDownTo(v int64) bool {
	return b.V <= v || b.V-int64(b.Hole) <= v || b.Hole == HoleMore
}

// follows reports whether b directly follows the batch that ends at the source offset chainEnd. The mirror stores in b's header how many
// unused offsets precede b, and that number must match the distance.
func (b *Batch) follows(chainEnd int64) bool {
	if b.Hole < HoleMore && b.V-int64(b.Hole) == chainEnd {
		return true
	}
	// For a large hole, the header says only that it has at least HoleMore offsets.
	return b.Hole == HoleMore && b.V-chainEnd >= int64(HoleMore)
}
