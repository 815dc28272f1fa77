package epoch

// Checkpoint is the part of a ledger checkpoint that recovery needs. An owner that lowers the position must open a span
// with Cut, even if it removes no live record. Recovery recognises an outdated Position by that span.
type Checkpoint struct {
	Gen       int16
	V         int64 // virtual end of the last live batch confirmed below the high watermark
	ChainEnd  int64 // its chain end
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
	case b.Control || b.Stamped && b.Flags&FlagHidden != 0:
	case !b.Stamped || b.Flags&^KnownFlags != 0 || c.At(b.V) != b.Epoch || c.At(top) != b.Epoch:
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

// cpSpan is the span that the checkpoint can belong to, -1 for none.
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
		if cp.P <= s.PStart || i+1 < len(r.l.Spans) && cp.P > r.l.Spans[i+1].PStart || cp.ChainEnd <= s.VStart || cp.V > r.l.vLimit(i) {
			return -1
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
		if cp := r.in.Checkpoint; !r.distrust && r.cpSpan() == r.span && cp.P <= min(to, r.end) && cp.P > r.in.PStart {
			r.anchored = true
			from = cp.P - 1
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

// Feed takes the next batch of the range. Batches outside of it are ignored.
func (r *Recovery) Feed(b Batch) {
	if r.w == nil {
		if r.found && b.P == r.last.P && b.Gen == r.last.Gen && b.VCount > 0 {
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
	if b.Control || b.Flags&FlagHidden != 0 || r.span == 0 && !r.found {
		return // b can't displace a live record
	}
	d := &r.out.Dead
	c := r.l.Chain
	top := b.V + max(b.Count, 1) - 1
	same := b.Stamped && b.Flags&^KnownFlags == 0 && c.At(b.V) == b.Epoch && c.At(top) == b.Epoch
	switch {
	case !same:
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
	cp, cpSpan := r.in.Checkpoint, r.cpSpan()
	switch {
	case len(r.l.Spans) == 0:
		return r.verdict(o)
	case r.found:
		o.Basis = BasisLog
		o.VEnd, o.Position, o.LivePEnd, o.ChainEnd = o.Last.VEnd, o.Last.VEnd, o.Last.PEnd, r.last.ChainEnd()
		o.Open = r.last.Flags&FlagOpen != 0
		o.NeedVCount = r.last.Flags&FlagRenumbered != 0 && r.last.VCount == 0
		if cp != nil && cpSpan == o.Last.Span && !r.distrust && cp.P == o.Last.PEnd && cp.ChainEnd == o.ChainEnd {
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
	if open := len(r.l.Spans) - 1; o.Basis == BasisSpan || o.Basis == BasisLog && o.Last.Span != open || o.Basis == BasisCheckpoint && cpSpan != open {
		o.ChainEnd = r.l.Spans[open].VStart // the open generation has no batch yet
	}
	if r.l.Open().Kind == Native {
		o.ChainEnd = o.VEnd
	}
	if o.Basis == BasisSpan || o.Basis == BasisLog && r.l.Spans[o.Last.Span].Kind == Native {
		o.LastChainEnd = o.VEnd
	}
	o.LastEpoch = r.l.Chain.Truncate(o.Position).Newest()
	return r.verdict(o)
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
	if cpSpan >= 0 && cp.P <= r.in.PStart && cp.P <= r.in.PEnd && cp.V >= o.VEnd {
		o.Basis = BasisCheckpoint
		o.VEnd = cp.V
		o.ChainEnd = cp.ChainEnd
		o.Position = max(cp.V, min(cp.Position, r.cpLimit(cpSpan)))
		o.Open = cp.Open && o.Position == cp.Position
	}
}

func (r *Recovery) verdict(o Recovered) Recovered {
	s := r.l.Open()
	cp := r.in.Checkpoint
	// If the checkpoint's batch is missing, it was lost, unless the cleaner may have removed it.
	o.Lost = s != nil && r.in.PEnd < s.PStart || cp != nil && (cp.P > r.in.PEnd || r.distrust && cp.P > r.in.CleanedBelow)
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

// Skip raises the position to where the owner has got without writing a batch. Markers and aborted records leave
// nothing in the log, and a checkpoint can describe them only after a mirrored batch. After a failback the last live
// batch may be one that a client wrote, or lie below the cut.
//
// own is what the owner remembers, with a Gen of -1 if it knows no mirrored batch. It counts only in the generation in
// which it was noted, and only if the log is certain up to that one's start: bound is the physical offset below which
// it is. Count the dead batches first, because those among the skipped offsets get no live copy.
func (r *Recovered) Skip(l *Log, bound int64, own Checkpoint) {
	if o := l.Open(); own.Gen < 0 && own.Under == o.Gen && bound >= o.PStart && !r.Lost && own.Position > r.Position {
		r.Position, r.Open, r.LastEpoch = own.Position, own.Open, l.Chain.Truncate(own.Position).Newest()
	}
}
