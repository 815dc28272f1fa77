package epoch

// Checkpoint is the mirror's progress in one partition, as it is stored in the ledger now and then. It describes the last batch that
// clients see, and the next source offset to copy (Position). After a restart or an error, a [Recovery] reads on from that batch instead of
// reading the whole log.
//
// An instance that goes back to a lower source offset must truncate the log with [Log.Cut], even if that hides no visible record. Only from
// that stored truncation can a Recovery tell that the checkpoint's Position is too high.
type Checkpoint struct {
	Gen int16
	V   int64 // the end, in clients' offsets, of the last visible batch that is confirmed below the high watermark
	// ChainEnd is the source offset after the last visible batch, computed from the batch's header alone ([Batch.ChainEnd]). It can be
	// lower than V if the batch had holes on the source.
	ChainEnd  int64
	P         int64 // the end of the last visible batch, in the broker's offsets
	Position  int64 // the first source offset that is neither mirrored nor skipped yet
	EndShown  int64 // the highest log end that clients were shown since the last truncation
	LastEpoch int32 // the epoch of the last batch fetched from the source, even if the batch was skipped
	Open      bool  // a source transaction is open at Position
	// Under identifies the range of the log ([Span]) that the mirror was writing when it stored Position. The value is that range's
	// generation number. Gen, in contrast, identifies the range of the last visible batch, which is an older range if the newest has no
	// batch yet. An Under of 0 means the same range as Gen.
	Under int16
}

// RecoverInput holds what the mirror knows about a partition before it re-reads the destination's log to find where to resume copying. It
// has the log's bounds, the writes with an unknown outcome, and the last stored progress.
type RecoverInput struct {
	PStart int64 // the broker's log start offset
	PEnd   int64 // the broker's high watermark, where reading must end
	// LeaderEpoch is the destination's leader epoch now.
	LeaderEpoch int32
	// Unsure says that the outcome of a Produce request is unknown. UnsureBase is the broker's offset that was expected for the first such
	// request. Batches at or after that offset are ignored, because a batch before them may be missing (H2).
	Unsure     bool
	UnsureBase int64
	// MayLand says that a Produce request may still reach the broker, from this instance or from the instance that mirrored the partition
	// before. It is false only after a clean hand-over with nothing in flight.
	MayLand bool
	// CleanedBelow is the broker's offset below which the cleaner may have removed batches, so that a missing batch is no sign of a loss.
	// It is 0 unless the topic is compacted.
	CleanedBelow int64
	// Checkpoint is the mirror's last stored progress. It is nil if none is stored, or if the log has got a new history id since
	// (Identity.Lineage).
	Checkpoint *Checkpoint
}

// Basis says from which evidence the mirror has derived the offset at which it resumes copying a partition ([Recovery]). The evidence is a
// batch in the log, the progress stored in the ledger, or the stored start of a range of the log.
type Basis string

// These are the kinds of evidence.
const (
	BasisNone       Basis = "none"       // no evidence, because nothing was ever mirrored
	BasisLog        Basis = "log"        // the last visible batch of any span
	BasisCheckpoint Basis = "checkpoint" // the checkpoint, because retention has removed all visible batches
	// BasisSpan means that no visible batch is left and no checkpoint applies. The offset comes from the ledger, which stores where each
	// range of the log ([Span]) starts.
	BasisSpan Basis = "span"
)

// DeadBehind counts the hidden batches that follow a visible batch in the broker's log. In a compacted partition, the log cleaner would
// keep the hidden records in place of visible ones with the same keys (H1). The counts decide which visible records must be written again
// to prevent that:
//
//   - If SameBelow is not 0, the records from the offset LowestV on.
//   - If Foreign is not 0, the whole log.
//   - If only SameAhead is not 0, none. The mirror is about to append the same records as visible batches anyway.
//
// Control batches, batches with FlagHidden, and batches that the recovery didn't read are not counted. Nor do the counts decide about a
// truncation of visible records, because only the leader epoch history shows whether a batch has diverged. After such a truncation, a
// compacted topic is always written again (H15).
type DeadBehind struct {
	// SameAhead counts the hidden batches that match the source's log, and whose source offsets the visible log has not reached yet.
	SameAhead int
	SameBelow int   // batches that match the source's log and duplicate visible records
	Foreign   int   // batches that the mirror didn't write, that have unknown flags, or whose epoch doesn't match the log's history
	LowestV   int64 // the lowest source offset among the SameBelow batches, or -1 if there is none
	// AheadEnd is the highest source offset at which a SameAhead batch ends, or 0. Once the mirror has copied the source up to that offset,
	// it has written all their records again as visible batches.
	AheadEnd int64
}

// Any reports whether there are hidden batches that the cleaner could keep in place of visible records. If so, a compacted topic's visible
// records must be written again.
func (d DeadBehind) Any() bool { return d.SameBelow+d.Foreign > 0 }

// Left counts the hidden batch b in d, if the cleaner could keep b's records in place of visible ones. c is the log's leader epoch history.
// The visible records with the offsets [from, to) come after b in the broker's log. If b only duplicates some of these records, b is
// harmless and is not counted.
func (d *DeadBehind) Left(b Batch, c Chain, from, to int64) {
	top := b.V + max(b.Count, b.VCount, 1) - 1
	switch {
	case b.Control:
		// The cleaner never removes a visible record in favour of a marker.
	case b.Stamped && b.Flags&FlagHidden != 0:
		// A batch with FlagHidden has only Lockstep's own padding or bookkeeping. It shares no key with clients' records, so it can't make
		// the cleaner remove one.
	case len(c) > 0 && top < c[0].Start && from <= c[0].Start:
		// The log start has passed the batch and every record in front of it.
	case !c.sameBranch(&b, top):
		d.Foreign++
	case b.V < from:
		d.SameBelow++
		if d.LowestV < 0 || b.V < d.LowestV {
			d.LowestV = b.V
		}
	case top >= to:
		d.SameAhead++
		d.AheadEnd = max(d.AheadEnd, top+1)
	}
}

// sameBranch reports whether the mirrored batch b matches the leader epoch history c. If it doesn't, b may come from a log that has
// diverged. top is the source offset of b's last record.
func (c Chain) sameBranch(b *Batch, top int64) bool {
	if !b.Stamped || b.Flags&^KnownFlags != 0 {
		return false // The header has no source offset that this version can read, so the batch's origin is unknown.
	}
	if len(c) == 0 {
		return false
	}
	// A diverged log has other leader epochs at the same offsets. The history begins at the log start, which may lie inside the batch.
	return c.At(max(b.V, c[0].Start)) == b.Epoch && c.At(top) == b.Epoch
}

// Recovered is the result of re-reading a partition's log on the destination ([Recovery]). It says where the visible records end, and at
// which source offset (Position) the mirror resumes copying.
//
// If NewGeneration is set, the mirror must first call [Log.Cut] with Position, and store the result. Cut may have to truncate further than
// requested, and the mirror then resumes at that lower offset.
type Recovered struct {
	Basis    Basis
	Last     Placed // the last visible batch, if Basis is BasisLog
	VEnd     int64  // the log end that clients see
	Position int64  // the next source offset to mirror; at least VEnd
	// ChainEnd is the source offset from which the mirror counts the unused offsets before its next batch, for that batch's header. It no
	// longer applies after a truncation.
	ChainEnd int64
	// LastChainEnd is the source offset after the last visible batch, computed from the batch's header ([Batch.ChainEnd]). The next
	// [Checkpoint] stores it, to recognise that batch later. It differs from ChainEnd only if the log's newest range has no batch yet.
	LastChainEnd int64
	LivePEnd     int64 // the broker's offset at which the visible batches end, or -1 if none is left
	// LastEpoch is the newest epoch below Position, or -1 for an empty log. The next fetch sends it.
	LastEpoch int32
	Open      bool // a source transaction is open at Position (M11)
	// ClosedV is the latest place at which the copy has only whole transactions. It is the end of a visible batch that the recovery has
	// read, in clients' offsets, or -1 if there is no such batch.
	ClosedV int64
	// NeedVCount says that VEnd and Position may be too low. The last batch had holes on the source, which the mirror closed by renumbering
	// its records. So only the records show how many source offsets the batch covers. The caller must put that number into Batch.VCount,
	// pass the batch to [Recovery.Feed] again, and get a new [Recovery.Result].
	NeedVCount bool
	// NewGeneration says that the mirror must call [Log.Cut] before it writes again. Its batches then get a new generation number, and
	// delayed writes with the old number stay hidden. The field Why has the reason.
	NewGeneration bool
	Why           string
	Gap           bool // the recovery has read a batch whose predecessor is missing
	// Lost says that the destination has lost the last records of its log. Either the broker's log ends below an offset that the ledger
	// shows it had reached, or a batch that the ledger describes is missing.
	Lost  bool
	Dead  DeadBehind
	Count [int(Below) + 1]int // the number of batches read, for each classification
}

// Recovery is an iterator that searches a partition's log on the destination for the last batch that clients see. The mirror uses it after
// a restart or an error, to find the offset at which to resume copying. The caller does all reading:
//   - Call [Recovery.Next] to get a range of the broker's offsets.
//   - Read that range, and pass each batch to [Recovery.Feed] in order. Include a first batch that begins before the range.
//   - Repeat until Next returns false, and then call [Recovery.Result].
//
// The search begins with the newest part of the log ([Span]), and continues with older parts. Each part is read forward, so that the search
// notices if a batch was lost. If the stored [Checkpoint] describes a batch that is still in the part, reading starts at that batch.
type Recovery struct {
	l  *Log
	in RecoverInput
	// end is the broker's offset from which batches are treated as hidden. It is the high watermark, or the offset of the first write with
	// an unknown outcome if that is lower.
	end  int64
	span int   // the index of the span that is being read
	from int64 // where the read in progress begins
	w    *Walker

	fromCheckpoint bool // the current read began at the checkpoint's batch
	verified       bool // the checkpoint's batch was found
	contradicted   bool // the log contradicts the checkpoint
	startExpired   bool // retention has removed the span's start, so the first batch is not checked for a missing predecessor

	found bool
	last  Batch // the last visible batch
	out   Recovered
}

// Recover returns a [Recovery], which searches the broker's log for the last visible batch so that mirroring can resume after it. l must be
// the version of the log that is stored in the ledger.
func (l *Log) Recover(in RecoverInput) *Recovery {
	r := &Recovery{l: l, in: in, end: in.PEnd, span: len(l.Spans)}
	r.out = Recovered{Basis: BasisNone, LivePEnd: -1, ClosedV: -1, LastEpoch: -1, Dead: DeadBehind{LowestV: -1}}
	if in.Unsure {
		r.end = min(r.end, in.UnsureBase)
	}
	return r
}

// limit returns the broker's offset at which reading ends. Normally that is r.end, because all later batches are treated as hidden. A
// compacted log is read up to its high watermark, because a hidden batch can make the cleaner remove a visible record with the same key.
func (r *Recovery) limit() int64 {
	if r.in.CleanedBelow > 0 {
		return r.in.PEnd
	}
	return r.end
}

// checkpointSpan returns the index of the range in r.l.Spans that contains the last batch of the mirror's stored progress (the checkpoint).
// It returns -1 if there is no checkpoint, or if no range shows that batch any more. The checkpoint must then not be used, because the
// mirror would continue after records that are no longer visible.
func (r *Recovery) checkpointSpan() int {
	cp := r.in.Checkpoint
	if cp == nil {
		return -1
	}
	for i := range r.l.Spans {
		s := &r.l.Spans[i]
		if s.Kind != Mirrored || s.Gen != cp.Gen {
			continue
		}
		switch {
		case cp.P <= s.PStart:
			return -1 // The checkpoint's batch lies before the span.
		case i+1 < len(r.l.Spans) && cp.P > r.l.Spans[i+1].PStart:
			// The next range of the log begins before the checkpoint's batch ends. That happens after the broker has lost the log's tail.
			return -1
		case cp.ChainEnd <= s.VStart || cp.V > r.l.vLimit(i):
			// Clients no longer see the checkpoint's batch, because its offsets lie outside this range of the log. That happens after a
			// truncation.
			return -1
		}
		return i
	}
	return -1
}

// checkpointLimit returns the highest offset at which the mirror may resume on the basis of its stored progress (the checkpoint). If the
// log has been truncated since the checkpoint was stored, the limit is the truncation offset.
func (r *Recovery) checkpointLimit(cpSpan int) int64 {
	for i := len(r.l.Spans) - 1; i > cpSpan; i-- {
		if s := &r.l.Spans[i]; s.Kind == Mirrored && s.Gen == r.in.Checkpoint.Under && s.VStart <= r.in.Checkpoint.Position {
			return r.l.vLimit(i)
		}
	}
	return r.l.vLimit(cpSpan)
}

// Next returns the next range of the broker's offsets to read. If ok is false, call Result.
func (r *Recovery) Next() (from, to int64, ok bool) {
	if r.w != nil && r.fromCheckpoint && !r.verified {
		// The stored progress (the checkpoint) describes a batch that the read did not find. Read the same range of the log again from its
		// start.
		r.contradicted = true
		r.span++
	}
	r.w = nil
	if r.found {
		return 0, 0, false
	}
	for r.span--; r.span >= 0; r.span-- {
		s := &r.l.Spans[r.span]
		to = r.limit()
		if r.span+1 < len(r.l.Spans) {
			to = min(to, r.l.Spans[r.span+1].PStart)
			if s.PEnd >= 0 {
				to = min(to, s.PEnd)
			}
		}
		from = max(s.PStart, r.in.PStart)
		r.startExpired = r.in.PStart > s.PStart
		r.fromCheckpoint = false
		r.verified = false
		v := s.VStart
		if r.canStartAtCheckpoint(to) {
			// Start at the last batch of the stored progress, which saves reading everything before it. Checkpoint.P is the offset after
			// that batch. Feed will verify that the log really has the batch.
			r.fromCheckpoint = true
			from = r.in.Checkpoint.P - 1
		}
		if from >= to {
			continue
		}
		r.from = from
		r.w = r.l.Walk(v, true).Lenient(r.in.CleanedBelow)
		return from, to, true
	}
	return 0, 0, false
}

// canStartAtCheckpoint reports whether the next read can skip ahead to the last batch of the mirror's stored progress (the checkpoint). The
// parameter to is the broker's offset at which that read ends.
func (r *Recovery) canStartAtCheckpoint(to int64) bool {
	cp := r.in.Checkpoint
	switch {
	case r.contradicted:
		return false // The log has contradicted the checkpoint.
	case r.checkpointSpan() != r.span:
		return false // There is no checkpoint in this span.
	}
	// The batch must lie within the read, and before any write with an unknown outcome (r.end). Retention must not have removed it.
	return cp.P <= min(to, r.end) && cp.P > r.in.PStart
}

// Feed processes the next batch of the range that Next returned. It ignores batches outside of that range.
func (r *Recovery) Feed(b Batch) {
	if r.w == nil {
		// The search has ended, but the caller may pass the last visible batch a second time, to supply b.VCount. That is the number of
		// source offsets that the batch covers. If the batch had holes on the source, only its records show this number (see
		// Recovered.NeedVCount).
		isLast := r.found && b.P == r.last.P && b.Gen == r.last.Gen
		if isLast && b.VCount > 0 {
			r.acceptVisible(b)
		}
		return
	}
	if b.P >= r.limit() || b.PEnd() <= r.from || r.l.SpanAtP(b.P) != r.span {
		return
	}
	if b.P >= r.end {
		r.countHidden(b, r.w.V())
		return
	}
	if r.fromCheckpoint && !r.verified {
		cp := r.in.Checkpoint
		_, v := r.l.Classify(b)
		if b.PEnd() != cp.P || v != Live || b.ChainEnd() != cp.ChainEnd {
			r.contradicted = true
			return
		}
		if r.contradicted {
			return
		}
		r.verified = true
		r.w = r.l.Walk(b.V, false).Lenient(r.in.CleanedBelow)
	} else if r.startExpired && !r.found && r.l.Spans[r.span].Kind == Mirrored {
		if _, v := r.l.Classify(b); v == Live {
			r.w = r.l.Walk(b.V, false).Lenient(r.in.CleanedBelow)
		}
	}
	end := r.w.V()
	_, v := r.w.Next(b)
	r.out.Count[v]++
	switch v {
	case Live:
		r.acceptVisible(b)
	case Gap:
		r.out.Gap = true
		r.countHidden(b, end)
	case Hidden, Below:
	default:
		r.countHidden(b, end)
	}
}

// acceptVisible remembers b as the last visible batch so far.
func (r *Recovery) acceptVisible(b Batch) {
	pl, _ := r.l.Classify(b)
	if b.VCount == 0 && b.Flags&FlagRenumbered == 0 {
		b.VCount = b.Count
	}
	r.found = true
	r.last = b
	r.out.Last = pl
	if b.Flags&FlagOpen == 0 {
		r.out.ClosedV = pl.VEnd
	}
}

// countHidden adds the hidden batch b to the counts in r.out.Dead, unless b is harmless. The cleaner keeps only the last record of each
// key, so a hidden batch can make it remove an earlier, visible record (H1). end is the offset, as clients see it, at which the visible
// batches before b end.
func (r *Recovery) countHidden(b Batch, end int64) {
	switch {
	case b.Control || b.Flags&FlagHidden != 0:
		return // Neither a transaction marker nor a batch with Lockstep's own padding has a client's key.
	case r.span == 0 && !r.found:
		// No visible batch precedes b anywhere in the log. The cleaner removes only earlier records of a key, so b can't displace a visible
		// record.
		return
	}

	d := &r.out.Dead
	c := r.l.Chain
	top := b.V + max(b.Count, 1) - 1
	switch {
	case !c.sameBranch(&b, top):
		d.Foreign++
	case b.V < end:
		d.SameBelow++
		if d.LowestV < 0 || b.V < d.LowestV {
			d.LowestV = b.V
		}
	default:
		d.SameAhead++
		d.AheadEnd = max(d.AheadEnd, top+1, b.V+b.VCount)
	}
}

// Result returns the outcome. Call it when Next has no more ranges.
func (r *Recovery) Result() Recovered {
	o := r.out
	cp := r.in.Checkpoint
	cpSpan := r.checkpointSpan()
	switch {
	case len(r.l.Spans) == 0:
		return r.decideNewGeneration(o)
	case r.found:
		o.Basis = BasisLog
		o.VEnd = o.Last.VEnd
		o.Position = o.Last.VEnd
		o.LivePEnd = o.Last.PEnd
		o.ChainEnd = r.last.ChainEnd()
		o.Open = r.last.Flags&FlagOpen != 0
		o.NeedVCount = r.last.Flags&FlagRenumbered != 0 && r.last.VCount == 0

		trusted := cp != nil && cpSpan == o.Last.Span && !r.contradicted
		if trusted && cp.P == o.Last.PEnd && cp.ChainEnd == o.ChainEnd {
			// The stored progress (the checkpoint) is about this same batch, and knows more than the batch's header. It has the batch's end
			// even if the batch had holes on the source. Its position also includes the transaction markers and aborted records that the
			// mirror skipped after the batch.
			o.NeedVCount = false
			o.VEnd = max(o.VEnd, cp.V)
			o.Position = max(o.VEnd, min(cp.Position, r.checkpointLimit(cpSpan)))
			if o.Position == cp.Position {
				o.Open = cp.Open
			}
		}
	default:
		r.resultWithoutVisible(&o, cp, cpSpan)
	}

	o.LastChainEnd = o.ChainEnd
	if open := len(r.l.Spans) - 1; o.noBatchIn(open, cpSpan) {
		// The mirror's next batch will be the first in the log's newest range. Each batch's header says how many unused offsets precede the
		// batch, and for a first batch readers count them from the range's start. The mirror must count from there too, or readers would
		// conclude that a batch is lost.
		o.ChainEnd = r.l.Spans[open].VStart
	}
	if r.l.Open().Kind == Native {
		o.ChainEnd = o.VEnd
	}
	// LastChainEnd is the end of the last visible batch according to the header that the mirror wrote. In the following cases there is no
	// such header, so use the log end that clients see.
	switch {
	case o.Basis == BasisSpan:
		o.LastChainEnd = o.VEnd // No visible batch is left.
	case o.Basis == BasisLog && r.l.Spans[o.Last.Span].Kind == Native:
		o.LastChainEnd = o.VEnd // The last visible batch was written by a client, not by the mirror.
	}
	o.LastEpoch = r.l.Chain.Truncate(o.Position).Newest()
	return r.decideNewGeneration(o)
}

// noBatchIn reports whether the log's newest range ([Span]) has no visible batch. The parameter open is that range's index. cpSpan is the
// index of the range that contains the last batch of the mirror's stored progress.
func (r *Recovered) noBatchIn(open, cpSpan int) bool {
	switch r.Basis {
	case BasisSpan:
		return true // No span has a visible batch left.
	case BasisLog:
		return r.Last.Span != open
	case BasisCheckpoint:
		return cpSpan != open
	default:
		return false
	}
}

// resultWithoutVisible sets o.Position, the offset at which mirroring resumes, for a log that has no visible batch left. The offset then
// comes from the ledger: from the start of a range of the log ([Span]), or from the mirror's stored progress, cp.
//
// A stored offset is used only if the broker's log start has reached it, which shows that retention has removed the batches before it. If
// the stored offset lies beyond the broker's log end, the batches were lost instead, and the offset is never used (F9, M22).
func (r *Recovery) resultWithoutVisible(o *Recovered, cp *Checkpoint, cpSpan int) {
	o.Basis = BasisSpan
	o.Position = r.l.Spans[0].VStart
	for i := range r.l.Spans {
		s := &r.l.Spans[i]
		if s.PStart > r.in.PStart {
			break
		}
		v := s.VStart
		if s.Kind == Native {
			v = min(v+r.in.PStart-s.PStart, r.l.vLimit(i))
		}
		o.Position = max(o.Position, v)
	}
	o.VEnd = o.Position

	// cp, the stored progress, still gives the position if retention has deleted the last batch that cp describes. Without cp, the mirror
	// would go back and copy expired records again. cp is not used if that batch lies beyond the broker's log end, because then the batch
	// was lost, not deleted.
	expired := cpSpan >= 0 && cp.P <= r.in.PStart && cp.P <= r.in.PEnd
	if !expired {
		return
	}
	if cp.V >= o.VEnd { // Otherwise a later range of the log starts at a higher offset.
		o.Basis = BasisCheckpoint
		o.VEnd = cp.V
		o.ChainEnd = cp.ChainEnd
	}
	// The mirror may have skipped transaction markers and aborted records since, also in a later range.
	o.Position = max(o.VEnd, min(cp.Position, r.checkpointLimit(cpSpan)))
	o.Open = cp.Open && o.Position == cp.Position
}

// decideNewGeneration returns o with NewGeneration, Why and Lost filled in. NewGeneration says that the mirror's next batches need a new
// generation number in their headers, so that delayed writes with the old number stay hidden.
func (r *Recovery) decideNewGeneration(o Recovered) Recovered {
	s := r.l.Open()
	o.Lost = r.lostTail(s)
	switch {
	case s == nil:
		o.Why = "nothing was ever mirrored"
	case s.Kind != Mirrored:
		o.Why = "the open span is native"
	case r.in.LeaderEpoch != s.PEpoch:
		o.Why = "the destination's leader epoch changed"
	case o.Lost:
		o.Why = "the destination lost its tail"
	case s.VStart > o.Position:
		o.Why = "the open generation begins above the last live batch"
	case o.Gap:
		o.Why = "a batch was lost before one that landed"
	case r.in.Unsure:
		o.Why = "the outcome of a produce is unknown"
	case r.in.MayLand:
		o.Why = "a produce of an older owner may still land"
	}
	o.NewGeneration = o.Why != ""
	return o
}

// lostTail reports whether the destination has lost the end of its log. The parameter is the log's newest range, or nil if the log has
// none.
func (r *Recovery) lostTail(open *Span) bool {
	cp := r.in.Checkpoint
	switch {
	case open != nil && r.in.PEnd < open.PStart:
		return true // The broker's log is shorter now than when its newest range began.
	case cp == nil:
		return false
	case cp.P > r.in.PEnd:
		return true // The log ends below a batch that was confirmed.
	}
	// The stored progress describes a batch that the read did not find in the broker's log. That proves a loss only at offsets that the
	// cleaner can't have compacted.
	return r.contradicted && cp.P > r.in.CleanedBelow
}

// Skip advances r.Position past the transaction markers and aborted records that this instance had already skipped. They leave nothing in
// the destination's log, so re-reading the log doesn't find them. The checkpoint in the ledger normally includes them, but only if they
// follow a mirrored batch. After a failback there may be no such batch: the last visible batch may be a client's, or lie below the
// truncation offset. Or retention has removed the batch, and the ledger has dropped its range.
//
// own is the progress that the instance has in memory. own.Gen is -1 if the instance remembers no mirrored batch. bound is the broker's
// offset below which the log's content is certain. Skip uses own only if the log has not been truncated since, and if bound has reached the
// start of the log's newest range ([Span]).
//
// Count the hidden batches (r.Dead) before calling Skip. The mirror will never write the skipped offsets, so no visible batch will
// supersede a hidden batch at these offsets.
func (r *Recovered) Skip(l *Log, bound int64, own Checkpoint) {
	// Only the last case raises the position. In the other cases, the mirror continues from the offset that the log and the checkpoint
	// show.
	switch o := l.Open(); {
	case l.HasGeneration(own.Gen):
		// The skipped offsets follow a mirrored batch. The checkpoint in the ledger can store such offsets, so own is not needed.
	case own.Under != o.Gen:
		// A new range of the log has been opened since own was recorded. That may have been a truncation, so own.Position may be too high.
	case bound < o.PStart || r.Lost:
		// The log's content is not certain up to the newest span's start, or the log has lost its tail. Batches may be missing, and
		// skipping would leave their records out for good.
	case own.Position > r.Position:
		lastEpoch := l.Chain.Truncate(own.Position).Newest()
		r.Position = own.Position
		r.Open = own.Open
		r.LastEpoch = lastEpoch
	}
}
