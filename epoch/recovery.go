package epoch

// Checkpoint is the mirror's progress in one partition, as it is stored in the ledger now and then. It describes the last batch that
// clients see, and the next source offset to copy. After a restart or an error, a [Recovery] reads on from that batch instead of reading
// the whole log.
//
// An instance that lowers the position must call [Log.Cut], even if that hides no visible record. Cut opens a new range of the log, by
// which a Recovery recognises that the stored Position is outdated.
type Checkpoint struct {
	Gen       int16
	V         int64 // the end, in clients' offsets, of the last visible batch that is confirmed below the high watermark
	ChainEnd  int64 // the source offset at which the hole after the last visible batch begins (Batch.ChainEnd)
	P         int64 // the end of the last visible batch, in the broker's offsets
	Position  int64 // the first source offset that is neither mirrored nor skipped yet
	EndShown  int64 // the highest log end that clients were shown since the last truncation
	LastEpoch int32 // the epoch of the last batch fetched from the source, even if the batch was skipped
	Open      bool  // a source transaction is open at Position
	// Under is the generation number of the log's newest range ([Span]) at the time when Position was stored. That range may have no
	// visible batch yet. 0 means that the number equals Gen.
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
	// Checkpoint is nil if none was stored for the log's current history.
	Checkpoint *Checkpoint
}

// Basis says from which evidence the mirror has derived the offset at which it resumes copying a partition ([Recovery]). The evidence is a
// batch in the log, the progress stored in the ledger, or the stored start of a range of the log.
type Basis string

// These are the kinds of evidence.
const (
	BasisNone       Basis = "none"       // the log has no spans, because nothing was ever mirrored
	BasisLog        Basis = "log"        // the last visible batch of any span
	BasisCheckpoint Basis = "checkpoint" // the checkpoint, because retention has removed all visible batches
	BasisSpan       Basis = "span"       // a span's start, because no visible batch is left
)

// DeadBehind counts the hidden batches that follow a visible batch in the broker's log. The counts decide whether a compacted partition
// must be rebuilt, because the log cleaner would keep the hidden records in place of visible ones with the same keys (H1). Each kind of
// batch has its own repair:
//
//   - SameBelow needs a rebuild from the offset LowestV on.
//   - Foreign needs a new copy of the whole log.
//   - SameAhead alone needs no repair, because the mirror will append visible copies after these batches.
//
// Control batches, batches with FlagHidden, and batches that the recovery didn't read are not counted. Only the leader epoch history shows
// whether a batch has diverged. So a compacted topic is rebuilt after every truncation of visible records, regardless of these counts
// (H15).
type DeadBehind struct {
	SameAhead int   // batches that match the source's log, at or above the end of the visible batches before them
	SameBelow int   // batches that match the source's log and duplicate visible records
	Foreign   int   // batches that the mirror didn't write, that have unknown flags, or whose epoch doesn't match the log's history
	LowestV   int64 // the lowest source offset among the SameBelow batches, or -1 if there is none
	// AheadEnd is the source offset at which the SameAhead batches end, or 0. Once the visible log reaches it, all these batches have
	// visible copies.
	AheadEnd int64
}

// Any reports whether a compacted topic needs a repair.
func (d DeadBehind) Any() bool { return d.SameBelow+d.Foreign > 0 }

// Left adds the hidden batch b to the counts. Visible records with the offsets [from, to) follow b in the broker's log. Left ignores b if b
// matches the leader epoch history c and lies within these offsets, because b then has a visible copy.
func (d *DeadBehind) Left(b Batch, c Chain, from, to int64) {
	top := b.V + max(b.Count, b.VCount, 1) - 1
	switch {
	case b.Control:
		// The cleaner never removes a visible record in favour of a marker.
	case b.Stamped && b.Flags&FlagHidden != 0:
		// A batch with this flag has only Lockstep's own padding or bookkeeping, so the cleaner removes no client's record in its favour.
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
	// A diverged log has other leader epochs at the same offsets.
	return c.At(b.V) == b.Epoch && c.At(top) == b.Epoch
}

// Recovered is the result of re-reading a partition's log on the destination ([Recovery]). It says where the visible records end, and at
// which source offset (Position) the mirror resumes copying.
//
// If NewGeneration is set, the mirror must first store a truncation to Position ([Log.Cut]). That truncation may go below Position.
type Recovered struct {
	Basis    Basis
	Last     Placed // the last visible batch, if Basis is BasisLog
	VEnd     int64  // the log end that clients see
	Position int64  // the next source offset to mirror; at least VEnd
	ChainEnd int64  // the source offset at which the hole before the next mirrored batch begins, unless the log is truncated first
	// LastChainEnd is the Batch.ChainEnd of the last visible batch. The next checkpoint needs it, because a checkpoint's Gen, P and
	// ChainEnd describe one batch. It equals ChainEnd unless the newest span has no batch yet.
	LastChainEnd int64
	LivePEnd     int64 // the broker's offset at which the visible batches end, or -1 if none is left
	// LastEpoch is the newest epoch below Position, or -1 for an empty log. The next fetch sends it.
	LastEpoch int32
	Open      bool // a source transaction is open at Position (M11)
	// the end, in clients' offsets, of the last visible batch that was read and leaves no transaction open; -1 if there is none
	ClosedV int64
	// NeedVCount says that VEnd and Position may be too low. The mirror has renumbered the last batch's records, so the header doesn't show
	// how many source offsets the batch covers. The caller must get that number from the records, Feed the batch again with VCount set, and
	// call Result again.
	NeedVCount bool
	// NewGeneration says that the mirror must open a new range of the log ([Log.Cut]) before it writes again. Why gives the reason.
	NewGeneration bool
	Why           string
	Gap           bool // the recovery has read a batch whose predecessor is missing
	// Lost says that the destination has lost the last records of its log. The sign is that a confirmed batch, or the stored start of a
	// [Span], lies beyond the broker's log end or after missing batches.
	Lost  bool
	Dead  DeadBehind
	Count [int(Below) + 1]int // the number of batches read, for each classification
}

// Recovery is an iterator that searches a partition's log on the destination for the last batch that clients see. The mirror uses it after
// a restart or an error, to find the offset at which to resume copying.
//
// It tries the log's newest [Span] first, and then older spans. It reads each span forward, so that it can detect missing batches. It
// starts at the batch of the stored [Checkpoint] if the log has that batch, and otherwise at the span's start.
//
// While Next returns a range of offsets, read the range and Feed each batch in the broker's order. Include a first batch that begins before
// the range. Then call Result.
type Recovery struct {
	l    *Log
	in   RecoverInput
	end  int64 // the lower of PEnd and UnsureBase; the recovery treats later batches as hidden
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

// Recover plans a recovery of l as it is in the ledger.
func (l *Log) Recover(in RecoverInput) *Recovery {
	r := &Recovery{l: l, in: in, end: in.PEnd, span: len(l.Spans)}
	r.out = Recovered{Basis: BasisNone, LivePEnd: -1, ClosedV: -1, LastEpoch: -1, Dead: DeadBehind{LowestV: -1}}
	if in.Unsure {
		r.end = min(r.end, in.UnsureBase)
	}
	return r
}

// limit returns the broker's offset at which reading ends. A compacted log is read to its end, because even an ignored batch may follow a
// visible record with the same key.
func (r *Recovery) limit() int64 {
	if r.in.CleanedBelow > 0 {
		return r.in.PEnd
	}
	return r.end
}

// checkpointSpan returns the index of the span that contains the checkpoint's batch, or -1 if no span does. Such an outdated checkpoint
// must not be used, because the mirror would continue after records that are no longer visible.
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
			return -1 // The next span begins below the batch's end, as it does after the broker has lost the log's tail.
		case cp.ChainEnd <= s.VStart || cp.V > r.l.vLimit(i):
			return -1 // The batch lies outside of the offsets that the span shows, as it does after a truncation.
		}
		return i
	}
	return -1
}

// checkpointLimit returns the highest offset up to which the checkpoint's position is still valid. A truncation after the checkpoint was
// stored lowers that offset.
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
		// The log doesn't have the batch that the checkpoint describes.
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
			// This saves reading the whole span. P-1 is the last offset of the checkpoint's batch, which Feed then verifies.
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

// canStartAtCheckpoint reports whether the read of the current span can begin with the checkpoint's batch. The read ends at the broker's
// offset to.
func (r *Recovery) canStartAtCheckpoint(to int64) bool {
	cp := r.in.Checkpoint
	switch {
	case r.contradicted:
		return false // The log has contradicted the checkpoint.
	case r.checkpointSpan() != r.span:
		return false // There is no checkpoint in this span.
	}
	// The batch must lie below the end of the read and below r.end, and retention must not have removed it.
	return cp.P <= min(to, r.end) && cp.P > r.in.PStart
}

// Feed processes the next batch of the range that Next returned. It ignores batches outside of that range.
func (r *Recovery) Feed(b Batch) {
	if r.w == nil {
		// The reading is over, but the caller may feed the last visible batch again, now with its VCount (Recovered.NeedVCount). That is
		// needed if the mirror has renumbered the batch's records, because the header then doesn't show how many source offsets the batch
		// covers.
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

// countHidden counts the hidden batch b in DeadBehind if the cleaner could keep it in place of a visible record (H1). end is the clients'
// offset at which the visible batches before b end.
func (r *Recovery) countHidden(b Batch, end int64) {
	switch {
	case b.Control || b.Flags&FlagHidden != 0:
		return // Neither a transaction marker nor a batch with Lockstep's own padding has a client's key.
	case r.span == 0 && !r.found:
		// This is the oldest span and no visible batch precedes b, so the cleaner can't remove a visible record in favour of b.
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
			// The checkpoint describes the last visible batch. It has the batch's true end, and includes the offsets that were skipped
			// after the batch.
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
		// The newest span has no visible batch yet. Readers expect the hole before a span's first batch to begin at the span's start. If
		// the mirror counted the hole from an older batch, readers would conclude that a batch is lost.
		o.ChainEnd = r.l.Spans[open].VStart
	}
	if r.l.Open().Kind == Native {
		o.ChainEnd = o.VEnd
	}
	// LastChainEnd normally comes from the header of a mirrored batch. If there is no such batch, the next checkpoint gets the log end that
	// clients see instead.
	switch {
	case o.Basis == BasisSpan:
		o.LastChainEnd = o.VEnd // No visible batch is left.
	case o.Basis == BasisLog && r.l.Spans[o.Last.Span].Kind == Native:
		o.LastChainEnd = o.VEnd // The last visible batch was written by a client, not by the mirror.
	}
	o.LastEpoch = r.l.Chain.Truncate(o.Position).Newest()
	return r.decideNewGeneration(o)
}

// noBatchIn reports whether the recovery has found no visible batch in the newest span, whose index is open. cpSpan is the index of the
// checkpoint's span.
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

// resultWithoutVisible sets the position in o when no visible batch is left. The position then comes from the ledger: from the start of a
// [Span], or from the checkpoint. Either is used only if the broker's log start has reached it, which shows that retention removed the
// batches. An offset beyond the log end means a loss, and is never used (F9, M22).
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

	// If retention has removed the checkpoint's batch, the checkpoint still gives the position. Otherwise the mirror would go back to the
	// span's start and copy expired records again. The checkpoint is not used if the broker has lost its batch, or if a later span starts
	// at a higher offset.
	expired := cpSpan >= 0 && cp.P <= r.in.PStart && cp.P <= r.in.PEnd
	if expired && cp.V >= o.VEnd {
		o.Basis = BasisCheckpoint
		o.VEnd = cp.V
		o.ChainEnd = cp.ChainEnd
		o.Position = max(cp.V, min(cp.Position, r.checkpointLimit(cpSpan)))
		o.Open = cp.Open && o.Position == cp.Position
	}
}

// decideNewGeneration sets in o whether the mirror must open a new range of the log ([Span]) before it writes, and why.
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

// lostTail reports whether the destination has lost the end of its log. open is the newest span, or nil.
func (r *Recovery) lostTail(open *Span) bool {
	cp := r.in.Checkpoint
	switch {
	case open != nil && r.in.PEnd < open.PStart:
		return true // The log ends below the offset at which the span was opened.
	case cp == nil:
		return false
	case cp.P > r.in.PEnd:
		return true // The log ends below a batch that was confirmed.
	}
	// If the checkpoint's batch is missing, it was lost, unless the cleaner may have removed it.
	return r.contradicted && cp.P > r.in.CleanedBelow
}

// Skip raises the recovered position over offsets that the mirror had already skipped. Transaction markers and aborted records leave
// nothing in the log. The checkpoint in the ledger can cover them only if they follow a mirrored batch. After a failback there may be no
// such batch: the last visible batch may be a client's, or lie below the truncation offset.
//
// own is the progress that the instance remembers, with a Gen of -1 if it remembers no mirrored batch. bound is the broker's offset below
// which the log's content is certain. Skip uses own only if it was made in the log's newest range ([Span]), and if bound has reached that
// range's start. Count the hidden batches before calling Skip, because hidden batches at the skipped offsets get no visible copy.
func (r *Recovered) Skip(l *Log, bound int64, own Checkpoint) {
	// Only the last case raises the position. In the other cases, the mirror continues from the offset that the log and the checkpoint
	// show.
	switch o := l.Open(); {
	case own.Gen >= 0:
		// The instance remembers a mirrored batch, so a checkpoint can cover the offsets that were skipped after that batch.
	case own.Under != o.Gen:
		// The instance reached its position while another span was the newest, and a truncation may have lowered the position since.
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
