package restore

import (
	"errors"
	"fmt"
	"slices"

	"github.com/lockstep-kafka/lockstep/epoch"
)

// logReplay reconstructs a partition's offset mapping from its batches after the ledger was lost. The mapping says which batches clients
// see, and at which offsets. logReplay does no I/O.
//
// The mapping consists of spans, which are ranges of the log. A mirrored span holds copied batches, whose headers contain the source offset
// (V) and the span's number, its generation. A native span holds the batches that clients wrote after a failover. The first batch of a
// generation shows where a mirrored span began, and a failover's description (H3) shows where a native span began.
//
// Some events leave no batch, such as a truncation after which nothing was written. So each step from one span to the next needs evidence
// that the earlier records belong to the same history. The best evidence is the leader epoch history of a later failover, because an epoch
// is never reused for other records. Without evidence, the replay fails.
type logReplay struct {
	spans        []epoch.Span
	ranges       []epochRange   // the visible records found so far
	lastFailover *epoch.Opening // the latest failover, or nil
	base         *epoch.Log     // the offset mapping that was stored with lastFailover, or nil
	gen          int16          // the latest number of a mirrored range of the log (generation), or -1

	next        int64 // the broker's offset after the last batch
	visiblePEnd int64
	chainEnd    int64
	maxEnd      int64 // the highest end offset that clients could see since the latest failover

	// The next four fields describe the log after the last visible batch.
	removed   bool  // the brokers have removed batches
	writeLost bool  // a batch's header shows that an earlier write was lost
	unstamped bool  // a mirrored range of the log contains batches that the mirror has not written
	hiddenAt  int64 // the lowest source offset of a hidden batch that reaches beyond the visible end, or -1

	// offsetsAssumed means that the log's first range is assumed to have the brokers' own offsets, although its first batches are gone.
	offsetsAssumed bool
	// doubt says why the records found so far may not belong to one history. Only the leader epoch history of a later failover can clear
	// the doubt.
	doubt string
}

// epochRange is a range of offsets that clients see, in which all records have the same leader epoch. The rebuild of a lost ledger derives
// a partition's leader epoch history from such ranges.
type epochRange struct {
	v, end int64
	epoch  int32
}

var (
	errNoDescription = errors.New("clients have written to it, and the description of the failover before that is missing")
	errNoBatches     = errors.New("retention has removed all its batches")
)

func newLogReplay() *logReplay { return &logReplay{gen: -1, hiddenAt: -1} }

// resume makes the replay start at the newest range of the log that the failover's description d contains. The earlier part of the log
// needs no checking, because the description was copied from the ledger.
func (r *logReplay) resume(d *Failover) {
	l := &d.Log
	s := l.Open()
	r.spans = slices.Clone(l.Spans)
	r.base = l
	r.gen = l.LastGen
	r.maxEnd = s.VStart
	r.lastFailover = &epoch.Opening{Bump: l.Bump, Start: l.Start, Lineage: d.Lineage}
	r.next = s.PStart
	r.visiblePEnd = s.PStart
	r.chainEnd = s.VStart
	if s.Kind == epoch.Mirrored {
		r.gen = s.Gen
	}
	chain := l.Chain.Truncate(s.VStart)
	for i, e := range chain {
		p := epochRange{max(e.Start, l.Spans[0].VStart), s.VStart, e.Epoch}
		if i+1 < len(chain) {
			p.end = chain[i+1].Start
		}
		if p.v < p.end {
			r.ranges = append(r.ranges, p)
		}
	}
}

func (r *logReplay) openSpan() *epoch.Span { return (&epoch.Log{Spans: r.spans}).Open() }

// end returns the end offset of the visible records, as clients see it.
func (r *logReplay) end() (v int64) {
	if s := r.openSpan(); s != nil {
		v = s.VStart
	}
	if n := len(r.ranges); n > 0 {
		v = max(v, r.ranges[n-1].end)
	}
	return v
}

// add processes the next batch, whose VCount must be set. failover is the description of a failover that the batch contains, or nil.
func (r *logReplay) add(b epoch.Batch, failover *epoch.Opening) error {
	r.removed = r.removed || b.P > r.next
	r.next = b.PEnd()
	s := r.openSpan()
	switch {
	case !b.Stamped && s == nil && !b.Control:
		r.offsetsAssumed = r.removed
		r.spans = epoch.Adopt(nil, 0).Spans
		r.addVisible(b, b.P, b.PEpoch)
	case !b.Stamped && s != nil && s.Kind == epoch.Native:
		if r.base != nil && b.PEpoch < r.base.NativeEpoch() {
			// The batch has a leader epoch from before the failover, so it is left over from an outdated replica, and is skipped.
			break
		}
		r.addVisible(b, b.P-s.PStart+s.VStart, b.PEpoch+s.Bump)
	case !b.Stamped:
		r.unstamped = r.unstamped || !b.Control
	case b.Flags&^epoch.KnownFlags != 0 || b.Gen < 0 || b.Epoch < 0:
		return fmt.Errorf("this release can't read the batch at the brokers' offset %d", b.P)
	case failover != nil:
		return r.applyFailover(b, failover)
	case b.Flags&epoch.FlagHidden != 0:
		return fmt.Errorf("a rewrite or a newer release has written the batch at the brokers' offset %d", b.P)
	case r.gen < 0 || isLaterGeneration(b.Gen, r.gen):
		return r.beginGeneration(b)
	case s.Kind == epoch.Native && r.beginsAfterDeletion(s, b):
		// A mirrored batch follows a failover, and the batches before it are gone. An earlier release's detach may have rewritten the log,
		// deleted the original, and let clients write again. The log doesn't show which offsets clients saw for those writes.
		return errNoDescription
	default:
		r.continueGeneration(b)
	}
	return nil
}

// beginsAfterDeletion reports whether three things are true:
//   - b belongs to the latest mirrored range of the log (generation).
//   - The brokers have removed the batches before b.
//   - s, the newest range of the log, has had no visible record.
func (r *logReplay) beginsAfterDeletion(s *epoch.Span, b epoch.Batch) bool {
	return r.removed && b.Gen == r.gen && r.end() == s.VStart
}

func (r *logReplay) addVisible(b epoch.Batch, v int64, e int32) {
	switch n := len(r.ranges); {
	case n > 0 && r.ranges[n-1].epoch == e:
		r.ranges[n-1].end = v + b.VCount
	case n > 0 && r.ranges[n-1].epoch > e:
		r.doubt = fmt.Sprintf("its leader epochs fall at offset %d, so the records before may be another topic's", v)
		fallthrough
	default:
		r.ranges = append(r.ranges, epochRange{v, v + b.VCount, e})
	}

	r.chainEnd = v + b.Count
	r.visiblePEnd = b.PEnd()
	r.maxEnd = max(r.maxEnd, v+b.VCount)
	r.removed = false
	r.unstamped = false
	r.hiddenAt = -1
}

// continueGeneration processes a mirrored batch that doesn't begin a new mirrored range of the log (generation). It applies the same rules
// as epoch.Walker.
func (r *logReplay) continueGeneration(b epoch.Batch) {
	s := r.openSpan()
	hole := b.V - r.chainEnd
	ofOpenSpan := s.Kind == epoch.Mirrored && s.Gen == b.Gen && s.PEpoch == b.PEpoch
	// A batch can be visible only if it was written for the newest range of the log, under the broker's leader epoch of that range. A batch
	// below chainEnd, the end of the previous visible batch, is a duplicate. Each batch's header states the size of the hole before the
	// batch. If the real hole has another size, a write was lost, and all later batches of the range are hidden (H2).
	if ofOpenSpan && hole >= 0 && !r.writeLost {
		r.writeLost = !r.removed && min(hole, int64(epoch.HoleMore)) != int64(b.Hole)
		if !r.writeLost {
			r.addVisible(b, b.V, b.Epoch)
			return
		}
	}
	if b.V+b.VCount > r.end() && (r.hiddenAt < 0 || b.V < r.hiddenAt) {
		r.hiddenAt = b.V
	}
}

// beginGeneration processes the first batch of a new mirrored range of the log (generation), and opens that range.
func (r *logReplay) beginGeneration(b epoch.Batch) error {
	v := b.V - int64(b.Hole)
	end := r.end()
	exact := !r.removed && b.Hole < epoch.HoleMore
	next := b.Gen == r.gen+1
	if err := r.beginSpan(epoch.Span{Kind: epoch.Mirrored, Gen: b.Gen, VStart: v, PStart: b.P, PEpoch: b.PEpoch}); err != nil {
		return err
	}
	switch n := len(r.ranges); {
	case n == 0:
		r.doubt = "" // No earlier records are left, so earlier doubts no longer matter.
	case v < end && !exact:
		return fmt.Errorf("its records from offset %d on were written again, and the batch that tells from where is gone", v)
	case v == end, r.ranges[n-1].epoch == b.Epoch, v > end && exact && next:
	default:
		r.doubt = fmt.Sprintf("it was truncated at or below offset %d, and no later failover says which records before that count", v)
	}
	r.gen = b.Gen
	r.addVisible(b, b.V, b.Epoch)
	return nil
}

// applyFailover processes a batch that describes a failover. It checks all visible records against the leader epoch history in the
// description.
func (r *logReplay) applyFailover(b epoch.Batch, o *epoch.Opening) error {
	if r.hiddenAt >= 0 && r.hiddenAt < o.LMO && r.end() < o.LMO {
		return fmt.Errorf("its failover at offset %d covers the batch at offset %d, which does not fit the batches around it",
			o.LMO, r.hiddenAt)
	}
	if err := r.beginSpan(o.Log(b.PEnd(), b.PEpoch).Spans[0]); err != nil {
		return err
	}
	r.lastFailover = o
	r.base = nil
	r.gen = o.Gen
	r.maxEnd = o.LMO
	r.doubt = ""
	r.removed = false
	r.unstamped = false
	r.hiddenAt = -1
	r.ranges = slices.DeleteFunc(r.ranges, func(p epochRange) bool { return p.end <= o.Start })
	for _, p := range r.ranges {
		if first := max(p.v, o.Start); o.Chain.At(first) != p.epoch || o.Chain.At(p.end-1) != p.epoch {
			r.doubt = fmt.Sprintf("its records from offset %d on have another leader epoch than its failover describes", first)
		}
	}
	return nil
}

// beginSpan opens s as the newest range of the log. It drops all records that clients would see at or above the start of s.
func (r *logReplay) beginSpan(s epoch.Span) error {
	switch {
	case s.VStart > r.end() && (r.unstamped || r.offsetsAssumed):
		// The new range begins above the known records, so other visible records may lie in between. Clients have written batches, but no
		// stored description of a failover gives their offsets. These batches lie either in a mirrored range (unstamped), or at the start
		// of a log whose first batches are gone (offsetsAssumed).
		return errNoDescription
	case r.offsetsAssumed && s.VStart <= r.ranges[0].v:
		// The new range would hide all records found so far. But their offsets were only assumed to be the brokers' own. At their true
		// offsets, the records may still be visible.
		return errNoDescription
	}

	if r.offsetsAssumed {
		r.offsetsAssumed = false
		r.doubt = errNoDescription.Error()
	}
	if o := r.openSpan(); o != nil && o.Kind == epoch.Mirrored {
		o.PEnd = r.visiblePEnd
	}
	s.PEnd = -1
	r.writeLost = false
	r.spans = append(slices.DeleteFunc(r.spans, func(old epoch.Span) bool { return old.VStart >= s.VStart }), s)
	r.ranges = slices.DeleteFunc(r.ranges, func(p epochRange) bool { return p.v >= s.VStart })
	if n := len(r.ranges); n > 0 {
		r.ranges[n-1].end = min(r.ranges[n-1].end, s.VStart)
	}
	return nil
}

// unknownMargin is a safety margin for a rebuilt partition that was still being mirrored. It is added to the leader epoch, and to the
// number of the newest mirrored range (generation). Both may have risen without leaving a batch in the log.
const unknownMargin = 100

// result returns the rebuilt offset mapping. pEnd is the broker's end offset of the log, and pe is the broker's leader epoch. The mapping
// is nil if Lockstep has never written to the partition. If the partition was failed over, the mapping ends with a range for clients'
// writes.
func (r *logReplay) result(pEnd int64, pe int32) (*epoch.Log, error) {
	s := r.openSpan()
	switch {
	case s == nil && pEnd > 0:
		return nil, errNoBatches
	case r.unstamped || r.offsetsAssumed:
		return nil, errNoDescription
	case r.doubt != "":
		return nil, errors.New(r.doubt)
	case r.gen < 0:
		return nil, nil //nolint:nilnil // the brokers' offsets are right, and need no log
	case s.Kind == epoch.Native && r.base != nil:
		return r.base, nil
	case s.Kind == epoch.Mirrored && r.base != nil && r.onlyRemoved(s, pEnd):
		// The stored description (base) shows where mirroring resumed after a failback. The brokers have removed all later batches, so
		// nothing shows which source offset the copy has reached.
		return nil, errNoBatches
	case s.Kind == epoch.Native:
		l := r.lastFailover.Log(s.PStart, s.PEpoch)
		l.Spans = r.spans
		return l, l.Validate()
	case r.end() < r.maxEnd:
		return nil, fmt.Errorf("it was being written again, and has reached offset %d of %d", r.end(), r.maxEnd)
	}
	l := &epoch.Log{Spans: r.spans, Start: r.spans[0].VStart, LastGen: r.gen}
	for _, p := range r.ranges {
		l.Chain = l.Chain.Assign(p.epoch, p.v)
	}
	if len(l.Chain) > 0 {
		l.Chain[0].Start = min(l.Chain[0].Start, l.Start)
	}
	if r.lastFailover != nil {
		l.Start = max(l.Start, min(r.lastFailover.Start, s.VStart))
		l.Bump = r.lastFailover.Bump
		l.MaxEpoch = pe + r.lastFailover.Bump
	}
	l.MaxEpoch = max(l.MaxEpoch, l.Chain.Newest())
	l.Bump = max(l.Bump, l.MaxEpoch) + unknownMargin
	// Open a new, empty mirrored range at the end of the log. This hides any delayed writes that may still land. It also shows readers that
	// gaps below the range come from the log cleaner.
	l, err := l.Cut(r.end(), pEnd, pe, (r.gen+unknownMargin)&epoch.MaxGeneration)
	if err != nil {
		return nil, err
	}
	return l.WithLiveEnd(r.visiblePEnd), nil
}

// onlyRemoved reports whether the brokers have removed the batches of s, the newest range of the log. That is so if s has had no visible
// batch, and the log's end pEnd lies above all batches that were read.
func (r *logReplay) onlyRemoved(s *epoch.Span, pEnd int64) bool {
	return r.visiblePEnd == s.PStart && r.next < pEnd
}
