package rescue

import (
	"errors"
	"fmt"
	"slices"

	"github.com/lockstep-kafka/lockstep/epoch"
)

// replay finds a partition's virtual log again from its batches alone. It does no I/O.
//
// The virtual log is what clients see: the live batches, with the source's offsets (V), while the brokers have their own (P). It
// consists of spans, of which the newest is called open. A mirrored span holds copied batches, whose headers have a stamp with their
// source offset and the span's generation number. A native span holds what clients have written after a failover (a stop), without
// stamps.
//
// A generation's first batch tells where its span began, and a stop's description (H3) where the native span did. What
// leaves no batch can't be seen, such as a cut after which nothing was written. So each step from one span to the next
// needs evidence that the records kept before it belong to the same history. The best evidence is a later stop's epoch
// chain, because an epoch is never used for other records. Without evidence, the replay ends in an error.
type replay struct {
	spans  []epoch.Span
	pieces []piece        // the live records so far
	stop   *epoch.Opening // the latest
	base   *epoch.Log     // the log that stop stands for, if its description has one
	gen    int16          // the latest, or -1

	next     int64 // physical offset after the last batch
	livePEnd int64
	chainEnd int64
	high     int64 // the highest virtual end since the latest stop

	// These describe what came after the last live batch.
	removed bool  // the brokers have removed batches
	broken  bool  // a batch doesn't chain
	stray   bool  // batches without stamps lie in a mirrored span
	deadAt  int64 // the lowest virtual offset of a dead batch above the end, or -1

	assumed bool   // the first span takes the brokers' offsets for the right ones, and its beginning is gone
	doubt   string // what only a later stop's chain could settle
}

// piece is a stretch of live offsets with one leader epoch.
type piece struct {
	v, end int64
	epoch  int32
}

var (
	errNoDescription = errors.New("clients have written to it, and the description of the failover before that is missing")
	errNoBatches     = errors.New("retention has removed all its batches")
)

func newReplay() *replay { return &replay{gen: -1, deadAt: -1} }

// resume begins where the log of a description ends. What lies before needs no evidence, because the ledger has said it.
func (r *replay) resume(d *Stop) {
	l := &d.Log
	s := l.Open()
	r.spans = slices.Clone(l.Spans)
	r.base = l
	r.gen = l.LastGen
	r.high = s.VStart
	r.stop = &epoch.Opening{Bump: l.Bump, Start: l.Start, Lineage: d.Lineage}
	r.next = s.PStart
	r.livePEnd = s.PStart
	r.chainEnd = s.VStart
	if s.Kind == epoch.Mirrored {
		r.gen = s.Gen
	}
	chain := l.Chain.Truncate(s.VStart)
	for i, e := range chain {
		p := piece{max(e.Start, l.Spans[0].VStart), s.VStart, e.Epoch}
		if i+1 < len(chain) {
			p.end = chain[i+1].Start
		}
		if p.v < p.end {
			r.pieces = append(r.pieces, p)
		}
	}
}

func (r *replay) open() *epoch.Span { return (&epoch.Log{Spans: r.spans}).Open() }

// end returns the virtual end of the live records.
func (r *replay) end() (v int64) {
	if s := r.open(); s != nil {
		v = s.VStart
	}
	if n := len(r.pieces); n > 0 {
		v = max(v, r.pieces[n-1].end)
	}
	return v
}

// add takes the next batch, which must have its VCount. stop is the description that it holds, or nil.
func (r *replay) add(b epoch.Batch, stop *epoch.Opening) error {
	r.removed = r.removed || b.P > r.next
	r.next = b.PEnd()
	s := r.open()
	switch {
	case !b.Stamped && s == nil && !b.Control:
		r.assumed = r.removed
		r.spans = epoch.Adopt(nil, 0).Spans
		r.live(b, b.P, b.PEpoch)
	case !b.Stamped && s != nil && s.Kind == epoch.Native:
		if r.base != nil && b.PEpoch < r.base.NativeEpoch() {
			break // a replica's stale tail
		}
		r.live(b, b.P-s.PStart+s.VStart, b.PEpoch+s.Bump)
	case !b.Stamped:
		r.stray = r.stray || !b.Control
	case b.Flags&^epoch.KnownFlags != 0 || b.Gen < 0 || b.Epoch < 0:
		return fmt.Errorf("this release can't read the batch at the brokers' offset %d", b.P)
	case stop != nil:
		return r.stopped(b, stop)
	case b.Flags&epoch.FlagHidden != 0:
		return fmt.Errorf("a rewrite or a newer release has written the batch at the brokers' offset %d", b.P)
	case r.gen < 0 || later(b.Gen, r.gen):
		return r.generation(b)
	case s.Kind == epoch.Native && r.beginsAfterDeletion(s, b):
		// A stamped batch follows a failover, and the batches before it are gone. A detach of an earlier release may have rewritten
		// the log, deleted the original and opened another native span, whose offsets nothing here tells.
		return errNoDescription
	default:
		r.continued(b)
	}
	return nil
}

// beginsAfterDeletion reports whether b, a batch of the latest generation, follows batches that the brokers have removed, while
// the open span s has had no live record.
func (r *replay) beginsAfterDeletion(s *epoch.Span, b epoch.Batch) bool {
	return r.removed && b.Gen == r.gen && r.end() == s.VStart
}

func (r *replay) live(b epoch.Batch, v int64, e int32) {
	switch n := len(r.pieces); {
	case n > 0 && r.pieces[n-1].epoch == e:
		r.pieces[n-1].end = v + b.VCount
	case n > 0 && r.pieces[n-1].epoch > e:
		r.doubt = fmt.Sprintf("its leader epochs fall at offset %d, so the records before may be another topic's", v)
		fallthrough
	default:
		r.pieces = append(r.pieces, piece{v, v + b.VCount, e})
	}

	r.chainEnd = v + b.Count
	r.livePEnd = b.PEnd()
	r.high = max(r.high, v+b.VCount)
	r.removed = false
	r.stray = false
	r.deadAt = -1
}

// continued takes a batch that begins no generation, by the rules of epoch.Walker.
func (r *replay) continued(b epoch.Batch) {
	s := r.open()
	hole := b.V - r.chainEnd
	ofOpenSpan := s.Kind == epoch.Mirrored && s.Gen == b.Gen && s.PEpoch == b.PEpoch
	// Only a batch that was written for the open span, under its generation and the broker's leader epoch, can be live. chainEnd is
	// where the previous live batch ended, so a batch below that is a duplicate. Each stamp says how large the hole before its batch
	// is. Another size means that a write was lost, and then no later batch of the span is live (H2).
	if ofOpenSpan && hole >= 0 && !r.broken {
		r.broken = !r.removed && min(hole, int64(epoch.HoleMore)) != int64(b.Hole)
		if !r.broken {
			r.live(b, b.V, b.Epoch)
			return
		}
	}
	if b.V+b.VCount > r.end() && (r.deadAt < 0 || b.V < r.deadAt) {
		r.deadAt = b.V
	}
}

// generation takes a generation's first batch.
func (r *replay) generation(b epoch.Batch) error {
	v := b.V - int64(b.Hole)
	end := r.end()
	exact := !r.removed && b.Hole < epoch.HoleMore
	next := b.Gen == r.gen+1
	if err := r.begin(epoch.Span{Kind: epoch.Mirrored, Gen: b.Gen, VStart: v, PStart: b.P, PEpoch: b.PEpoch}); err != nil {
		return err
	}
	switch n := len(r.pieces); {
	case n == 0:
		r.doubt = "" // nothing of the past is left
	case v < end && !exact:
		return fmt.Errorf("its records from offset %d on were written again, and the batch that tells from where is gone", v)
	case v == end, r.pieces[n-1].epoch == b.Epoch, v > end && exact && next:
	default:
		r.doubt = fmt.Sprintf("it was cut at or below offset %d, and no later failover says which records before that count", v)
	}
	r.gen = b.Gen
	r.live(b, b.V, b.Epoch)
	return nil
}

// stopped takes a stop's description, and holds all live records against its chain.
func (r *replay) stopped(b epoch.Batch, o *epoch.Opening) error {
	if r.deadAt >= 0 && r.deadAt < o.LMO && r.end() < o.LMO {
		return fmt.Errorf("its failover at offset %d covers the batch at offset %d, which does not fit the batches around it",
			o.LMO, r.deadAt)
	}
	if err := r.begin(o.Log(b.PEnd(), b.PEpoch).Spans[0]); err != nil {
		return err
	}
	r.stop = o
	r.base = nil
	r.gen = o.Gen
	r.high = o.LMO
	r.doubt = ""
	r.removed = false
	r.stray = false
	r.deadAt = -1
	r.pieces = slices.DeleteFunc(r.pieces, func(p piece) bool { return p.end <= o.Start })
	for _, p := range r.pieces {
		if first := max(p.v, o.Start); o.Chain.At(first) != p.epoch || o.Chain.At(p.end-1) != p.epoch {
			r.doubt = fmt.Sprintf("its records from offset %d on have another leader epoch than its failover describes", first)
		}
	}
	return nil
}

// begin opens a span, and cuts everything at and above its virtual start.
func (r *replay) begin(s epoch.Span) error {
	switch {
	case s.VStart > r.end() && (r.stray || r.assumed):
		// The span begins above the known records, so others may lie in between. Clients have written batches whose offsets no
		// failover's description tells: they lie in a mirrored span (stray), or at a beginning whose earlier batches are gone
		// (assumed).
		return errNoDescription
	case r.assumed && s.VStart <= r.pieces[0].v:
		// The span would hide all records that were found. They were only assumed to have the brokers' offsets, and at their true
		// ones they may still count.
		return errNoDescription
	}

	if r.assumed {
		r.assumed = false
		r.doubt = errNoDescription.Error()
	}
	if o := r.open(); o != nil && o.Kind == epoch.Mirrored {
		o.PEnd = r.livePEnd
	}
	s.PEnd = -1
	r.broken = false
	r.spans = append(slices.DeleteFunc(r.spans, func(old epoch.Span) bool { return old.VStart >= s.VStart }), s)
	r.pieces = slices.DeleteFunc(r.pieces, func(p piece) bool { return p.v >= s.VStart })
	if n := len(r.pieces); n > 0 {
		r.pieces[n-1].end = min(r.pieces[n-1].end, s.VStart)
	}
	return nil
}

// Raises and generations that left no batch are unknown, so a log that was still mirrored skips this many of each.
const unseen = 100

// result returns the log of a partition that ends at pEnd under the leader epoch pe. It is nil if Lockstep has never
// written to the partition. Its open span is native if the partition was stopped.
func (r *replay) result(pEnd int64, pe int32) (*epoch.Log, error) {
	s := r.open()
	switch {
	case s == nil && pEnd > 0:
		return nil, errNoBatches
	case r.stray || r.assumed:
		return nil, errNoDescription
	case r.doubt != "":
		return nil, errors.New(r.doubt)
	case r.gen < 0:
		return nil, nil //nolint:nilnil // the brokers' offsets are right, and need no log
	case s.Kind == epoch.Native && r.base != nil:
		return r.base, nil
	case s.Kind == epoch.Mirrored && r.base != nil && r.onlyRemoved(s, pEnd):
		// The stored description (base) tells where mirroring resumed after a failback. The brokers have removed all batches since,
		// so nothing tells which source offset the copy has reached.
		return nil, errNoBatches
	case s.Kind == epoch.Native:
		l := r.stop.Log(s.PStart, s.PEpoch)
		l.Spans = r.spans
		return l, l.Validate()
	case r.end() < r.high:
		return nil, fmt.Errorf("it was being written again, and has reached offset %d of %d", r.end(), r.high)
	}
	l := &epoch.Log{Spans: r.spans, Start: r.spans[0].VStart, LastGen: r.gen}
	for _, p := range r.pieces {
		l.Chain = l.Chain.Assign(p.epoch, p.v)
	}
	if len(l.Chain) > 0 {
		l.Chain[0].Start = min(l.Chain[0].Start, l.Start)
	}
	if r.stop != nil {
		l.Start = max(l.Start, min(r.stop.Start, s.VStart))
		l.Bump = r.stop.Bump
		l.MaxEpoch = pe + r.stop.Bump
	}
	l.MaxEpoch = max(l.MaxEpoch, l.Chain.Newest())
	l.Bump = max(l.Bump, l.MaxEpoch) + unseen
	// An empty generation disowns the writes that may still land, and tells readers that gaps below are the cleaner's.
	l, err := l.Cut(r.end(), pEnd, pe, (r.gen+unseen)&epoch.MaxGeneration)
	if err != nil {
		return nil, err
	}
	return l.WithLiveEnd(r.livePEnd), nil
}

// onlyRemoved reports whether the open span s has shown no live batch, although the log ends at pEnd, above all that was read.
func (r *replay) onlyRemoved(s *epoch.Span, pEnd int64) bool {
	return r.livePEnd == s.PStart && r.next < pEnd
}
