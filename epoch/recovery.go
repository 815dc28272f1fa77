package epoch

// Checkpoint is the part of a ledger checkpoint that recovery needs. The instance that mirrors a partition, its owner, stores
// one now and then. It describes the last live batch, which is the last one that clients see. Hidden batches are called dead.
//
// Clients see virtual offsets (V), and the broker has physical ones (P). A span is a stretch of the log with one mapping
// between them, and the newest span is the open one. A mirrored span has a number, its generation. A native span holds what
// clients have written after a failover.
//
// An owner that lowers the position must open a span with Cut, even if it removes no live record. Recovery recognises an
// outdated Position by that span.
type Checkpoint struct {
	Gen       int16
	V         int64 // virtual end of the last live batch confirmed below the high watermark
	ChainEnd  int64 // its chain end: the virtual offset from which the hole before the next batch counts
	P         int64 // its physical end
	Position  int64 // first source offset not yet mirrored, skipped ones counted
	EndShown  int64 // highest end ever shown since the last cut
	LastEpoch int32 // epoch of the last source batch seen, skipped ones included
	Open      bool  // a source transaction is open at Position
	// Under is the generation that was open when Position was noted. It may have no live batch yet. 0 stands for Gen.
	Under int16
}

// RecoverInput holds the facts that an owner knows before it re-reads the log.
type RecoverInput struct {
	PStart int64 // physical log start
	PEnd   int64 // physical high watermark, where reading must end
	// LeaderEpoch is the destination's leader epoch now.
	LeaderEpoch int32
	// Unsure says that the outcome of a produce is unknown. UnsureBase is the physical offset that was expected for the
	// first such produce. Batches at or after it don't count, because one of them may lack its predecessor (H2).
	Unsure     bool
	UnsureBase int64
	// MayLand says that a produce of this or an earlier owner may still land. It is false only after a clean hand-over
	// with nothing in flight.
	MayLand bool
	// CleanedBelow is the physical offset below which the cleaner may have removed batches, so that the chain can't be
	// checked there. It is 0 unless the topic is compacted.
	CleanedBelow int64
	// Checkpoint is nil if this lineage has none.
	Checkpoint *Checkpoint
}

// Basis names the evidence for a recovered position.
type Basis string

// These are the kinds of evidence.
const (
	BasisNone       Basis = "none"       // the log has no spans, because nothing was ever mirrored
	BasisLog        Basis = "log"        // the last live batch of any span
	BasisCheckpoint Basis = "checkpoint" // the checkpoint, because retention has removed all live batches
	BasisSpan       Basis = "span"       // a span's start, because no live batch is left
)

// DeadBehind counts the dead batches that physically follow a live one. The cleaner of a compacted topic would keep
// them in place of the live records (H1). Each kind has its own repair:
//
//   - SameBelow needs a shadow from LowestV on.
//   - Foreign needs a new copy of the whole log.
//   - SameAhead alone needs none, because mirroring will append live copies after those batches.
//
// Control batches, hidden batches and batches that recovery didn't read are not counted. Only the chain tells branches
// apart, so a compacted topic is rebuilt after every cut of live records, regardless of these counts (H15).
type DeadBehind struct {
	SameAhead int   // same branch, at or above the live end there
	SameBelow int   // same branch, copy of live records
	Foreign   int   // unstamped, not understood, of another branch or of an epoch the chain doesn't have
	LowestV   int64 // lowest v among SameBelow, -1 for none
	AheadEnd  int64 // virtual end of the SameAhead batches, or 0; all have live copies once the live end reaches it
}

// Any reports whether a compacted topic needs a repair.
func (d DeadBehind) Any() bool { return d.SameBelow+d.Foreign > 0 }

// Left counts the dead batch b, which is followed by the live records of [from, to). It skips a batch of the same
// branch within that range, because a live copy follows it.
func (d *DeadBehind) Left(b Batch, c Chain, from, to int64) {
	top := b.V + max(b.Count, b.VCount, 1) - 1
	switch {
	case b.Control:
		// The cleaner never removes a live record in favour of a marker.
	case b.Stamped && b.Flags&FlagHidden != 0:
		// The mirror stamps the header of each batch that it writes. With this flag, the batch has only Lockstep's own padding
		// or bookkeeping, and so displaces no client's record.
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

// sameBranch reports whether b copies records of the branch of the source's log that c describes. top is the virtual
// offset of its last record.
func (c Chain) sameBranch(b *Batch, top int64) bool {
	if !b.Stamped || b.Flags&^KnownFlags != 0 {
		return false // Without a stamp that this version understands, the batch's origin is unknown.
	}
	// Another branch has other leader epochs at the same offsets.
	return c.At(b.V) == b.Epoch && c.At(top) == b.Epoch
}

// Recovered is the result of a recovery. The owner continues at Position. If NewGeneration is set, it first stores
// Cut(Position, PEnd, …), whose span may begin even lower.
type Recovered struct {
	Basis    Basis
	Last     Placed // last live batch when Basis is BasisLog
	VEnd     int64  // virtual end
	Position int64  // >= VEnd
	ChainEnd int64  // where the next batch's hole counts from while the generation stays
	// LastChainEnd is the chain end of the last live batch. The next checkpoint needs it, because its Gen, P and
	// ChainEnd describe one batch. It equals ChainEnd unless the open generation has no batch yet.
	LastChainEnd int64
	LivePEnd     int64 // where live batches end physically, -1 when none is left
	// LastEpoch is the newest epoch below Position, or -1 for an empty log. The next fetch sends it.
	LastEpoch int32
	Open      bool  // a source transaction is open at Position (M11)
	ClosedV   int64 // virtual end of the last live batch read that lacks FlagOpen, or -1
	// NeedVCount says that VEnd and Position are too low, because Last is renumbered and came without its VCount. Read
	// its records, Feed it again with VCount, and call Result again.
	NeedVCount bool
	// NewGeneration says that the owner must stop writing to the open generation. Why gives the reason.
	NewGeneration bool
	Why           string
	Gap           bool // recovery read a batch that does not chain
	// Lost says that the destination has lost a tail. A confirmed batch or a span's start lies beyond the physical end,
	// or after batches that are gone.
	Lost  bool
	Dead  DeadBehind
	Count [int(Below) + 1]int // batches read, by verdict
}

// Recovery re-reads the log to find the last live batch. It tries the newest span first and then older ones. It reads
// each span forward, so that it can check the chain. It starts at the checkpoint if the log confirms that, and
// otherwise at the span's start.
//
// While Next returns a range, read it and Feed each batch in physical order, including a first batch that begins before
// the range. Then call Result.
type Recovery struct {
	l    *Log
	in   RecoverInput
	end  int64 // the lower of PEnd and UnsureBase; later batches don't count
	span int   // span being read
	from int64 // where the read in progress begins
	w    *Walker

	anchored bool // reading from the checkpoint
	verified bool // the checkpoint's batch was found
	distrust bool // the log contradicts the checkpoint
	headless bool // the span's start is gone, so the first batch begins the chain

	found bool
	last  Batch // the last live batch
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

// limit returns the physical offset at which reading ends. A compacted log is read to its end, because a batch that
// doesn't count may still follow a live record with the same key.
func (r *Recovery) limit() int64 {
	if r.in.CleanedBelow > 0 {
		return r.in.PEnd
	}
	return r.end
}

// cpSpan returns the index of the span that holds the checkpoint's batch. It returns -1 if there is none, because an outdated
// checkpoint would let the owner continue after records that the log no longer shows.
func (r *Recovery) cpSpan() int {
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
			return -1 // The next span begins below the batch's end, as it does after the loss of a tail.
		case cp.ChainEnd <= s.VStart || cp.V > r.l.vLimit(i):
			return -1 // The batch lies outside of the span's virtual offsets, as it does after a cut.
		}
		return i
	}
	return -1
}

// cpLimit returns the upper bound that a later cut puts on the checkpoint's position.
func (r *Recovery) cpLimit(cpSpan int) int64 {
	for i := len(r.l.Spans) - 1; i > cpSpan; i-- {
		if s := &r.l.Spans[i]; s.Kind == Mirrored && s.Gen == r.in.Checkpoint.Under && s.VStart <= r.in.Checkpoint.Position {
			return r.l.vLimit(i)
		}
	}
	return r.l.vLimit(cpSpan)
}

// Next returns the next physical range to read. If ok is false, call Result.
func (r *Recovery) Next() (from, to int64, ok bool) {
	if r.w != nil && r.anchored && !r.verified {
		// The log doesn't have the batch that the checkpoint describes.
		r.distrust = true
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
		r.headless = r.in.PStart > s.PStart
		r.anchored = false
		r.verified = false
		v := s.VStart
		if r.canStartAtCheckpoint(to) {
			// This saves reading the whole span. P-1 is the last offset of the checkpoint's batch, which Feed then verifies.
			r.anchored = true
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

// canStartAtCheckpoint reports whether the read of the current span, which ends at physical offset to, can begin with
// the checkpoint's batch.
func (r *Recovery) canStartAtCheckpoint(to int64) bool {
	cp := r.in.Checkpoint
	switch {
	case r.distrust:
		return false // The log has contradicted the checkpoint.
	case r.cpSpan() != r.span:
		return false // There is no checkpoint in this span.
	}
	// The batch must be among those that count, and retention must not have removed it.
	return cp.P <= min(to, r.end) && cp.P > r.in.PStart
}

// Feed takes the next batch of the range. Batches outside of it are ignored.
func (r *Recovery) Feed(b Batch) {
	if r.w == nil {
		// The reading is over. But the header of the last live batch may not tell how many virtual offsets it covers, because
		// the mirror has closed the holes between its records. The caller then counts them, and feeds the batch again with that
		// VCount (Recovered.NeedVCount).
		isLast := r.found && b.P == r.last.P && b.Gen == r.last.Gen
		if isLast && b.VCount > 0 {
			r.live(b)
		}
		return
	}
	if b.P >= r.limit() || b.PEnd() <= r.from || r.l.SpanAtP(b.P) != r.span {
		return
	}
	if b.P >= r.end {
		r.dead(b, r.w.V())
		return
	}
	if r.anchored && !r.verified {
		cp := r.in.Checkpoint
		_, v := r.l.Classify(b)
		if b.PEnd() != cp.P || v != Live || b.ChainEnd() != cp.ChainEnd {
			r.distrust = true
			return
		}
		if r.distrust {
			return
		}
		r.verified = true
		r.w = r.l.Walk(b.V, false).Lenient(r.in.CleanedBelow)
	} else if r.headless && !r.found && r.l.Spans[r.span].Kind == Mirrored {
		if _, v := r.l.Classify(b); v == Live {
			r.w = r.l.Walk(b.V, false).Lenient(r.in.CleanedBelow)
		}
	}
	end := r.w.V()
	_, v := r.w.Next(b)
	r.out.Count[v]++
	switch v {
	case Live:
		r.live(b)
	case Gap:
		r.out.Gap = true
		r.dead(b, end)
	case Hidden, Below:
	default:
		r.dead(b, end)
	}
}

func (r *Recovery) live(b Batch) {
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

// dead counts b in DeadBehind if the cleaner could keep it in place of a live record (H1). end is the virtual end of
// the live batches before b.
func (r *Recovery) dead(b Batch, end int64) {
	switch {
	case b.Control || b.Flags&FlagHidden != 0:
		return // Neither a transaction marker nor a batch with Lockstep's own padding has a client's key.
	case r.span == 0 && !r.found:
		return // This is the oldest span, and no live batch was found before b, so b can displace none.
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
	cpSpan := r.cpSpan()
	switch {
	case len(r.l.Spans) == 0:
		return r.verdict(o)
	case r.found:
		o.Basis = BasisLog
		o.VEnd = o.Last.VEnd
		o.Position = o.Last.VEnd
		o.LivePEnd = o.Last.PEnd
		o.ChainEnd = r.last.ChainEnd()
		o.Open = r.last.Flags&FlagOpen != 0
		o.NeedVCount = r.last.Flags&FlagRenumbered != 0 && r.last.VCount == 0

		trusted := cp != nil && cpSpan == o.Last.Span && !r.distrust
		if trusted && cp.P == o.Last.PEnd && cp.ChainEnd == o.ChainEnd {
			// The checkpoint describes the last live batch. It knows the batch's true end, and the offsets skipped after it.
			o.NeedVCount = false
			o.VEnd = max(o.VEnd, cp.V)
			o.Position = max(o.VEnd, min(cp.Position, r.cpLimit(cpSpan)))
			if o.Position == cp.Position {
				o.Open = cp.Open
			}
		}
	default:
		r.withoutLive(&o, cp, cpSpan)
	}

	o.LastChainEnd = o.ChainEnd
	if open := len(r.l.Spans) - 1; o.noBatchIn(open, cpSpan) {
		// The open span has no live batch yet. Readers count the hole before its first one from the span's start. If the owner
		// counted from an older batch, they would take the difference for a lost batch.
		o.ChainEnd = r.l.Spans[open].VStart
	}
	if r.l.Open().Kind == Native {
		o.ChainEnd = o.VEnd
	}
	// A chain end comes from the stamp in a mirrored batch's header. Without one, the next checkpoint gets the virtual end instead.
	switch {
	case o.Basis == BasisSpan:
		o.LastChainEnd = o.VEnd // No live batch is left.
	case o.Basis == BasisLog && r.l.Spans[o.Last.Span].Kind == Native:
		o.LastChainEnd = o.VEnd // A client wrote the last live batch, so it has no stamp.
	}
	o.LastEpoch = r.l.Chain.Truncate(o.Position).Newest()
	return r.verdict(o)
}

// noBatchIn reports whether the recovery knows of no live batch in the open span. cpSpan is the checkpoint's span.
func (r *Recovered) noBatchIn(open, cpSpan int) bool {
	switch r.Basis {
	case BasisSpan:
		return true // No span has a live batch left.
	case BasisLog:
		return r.Last.Span != open
	case BasisCheckpoint:
		return cpSpan != open
	default:
		return false
	}
}

// withoutLive finds the position when no live batch is left. It trusts a span's start or the checkpoint only if
// retention has reached its physical offset. An offset beyond the log end means a loss and is never trusted (F9, M22).
func (r *Recovery) withoutLive(o *Recovered, cp *Checkpoint, cpSpan int) {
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

	// The checkpoint stands in for its batch if retention has removed that batch, but not if the log has lost it. Without it,
	// the owner would go back to the span's start and mirror expired records again. A later span's start may lie higher, and
	// then wins.
	expired := cpSpan >= 0 && cp.P <= r.in.PStart && cp.P <= r.in.PEnd
	if expired && cp.V >= o.VEnd {
		o.Basis = BasisCheckpoint
		o.VEnd = cp.V
		o.ChainEnd = cp.ChainEnd
		o.Position = max(cp.V, min(cp.Position, r.cpLimit(cpSpan)))
		o.Open = cp.Open && o.Position == cp.Position
	}
}

// verdict adds to o whether the owner must open a new generation before it writes, and why.
func (r *Recovery) verdict(o Recovered) Recovered {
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

// lostTail reports whether the destination has lost the end of its log. open is the open span, or nil.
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
	return r.distrust && cp.P > r.in.CleanedBelow
}

// Skip raises the position to where the owner has got without writing a batch. Markers and aborted records leave
// nothing in the log, and a checkpoint can describe them only after a mirrored batch. After a failback the last live
// batch may be one that a client wrote, or lie below the cut.
//
// own is what the owner remembers, with a Gen of -1 if it knows no mirrored batch. It counts only in the generation in
// which it was noted, and only if the log is certain up to that one's start: bound is the physical offset below which
// it is. Count the dead batches first, because those among the skipped offsets get no live copy.
func (r *Recovered) Skip(l *Log, bound int64, own Checkpoint) {
	// Only the last case raises the position. In the others, the owner goes on from what the log and the checkpoint prove.
	switch o := l.Open(); {
	case own.Gen >= 0:
		// The owner knows a mirrored batch, so a checkpoint can describe what was skipped after it.
	case own.Under != o.Gen:
		// The owner reached its position while another span was open, and a cut may have lowered the position since.
	case bound < o.PStart || r.Lost:
		// The log is not certain up to the open span's start, or has lost its tail. Batches may be missing, and skipping would
		// leave their records out for good.
	case own.Position > r.Position:
		lastEpoch := l.Chain.Truncate(own.Position).Newest()
		r.Position = own.Position
		r.Open = own.Open
		r.LastEpoch = lastEpoch
	}
}
