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
// (V) and the span's number, its generation. So the first batch of a generation shows where a mirrored span began. A native span holds the
// batches that clients wrote after a failover. Its start is known from the failover's backup, which is stored outside the ledger (H3).
//
// Some events leave no batch, such as a truncation after which nothing was written. So at each new span, the replay needs evidence that the
// earlier records are still visible. The best evidence is the leader epoch history that a later failover has stored, because an epoch is
// never reused for other records. Without evidence, the replay fails.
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
	removed   bool // the brokers have removed batches
	writeLost bool // a batch's header shows that an earlier write was lost
	unstamped bool // a mirrored range of the log contains batches that the mirror has not written
	// hiddenAt is the lowest source offset of the hidden batches that have records beyond the last visible record. It is -1 if there is no
	// such batch.
	hiddenAt int64

	// offsetsAssumed means that the log begins with batches that clients wrote, and that earlier batches are gone. The replay assumes that
	// clients saw the broker's offsets unchanged. That is wrong if a failover lay among the missing batches.
	offsetsAssumed bool
	// doubt, unless empty, is a reason to suspect that some of the records found so far are not really visible. The replay then fails,
	// unless the leader epoch history of a later failover confirms the records.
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

// resume initialises r from d, a failover's backup of the offset mapping. Only the batches from the mapping's last range on must then be
// read. The rest of the mapping is trusted, because the backup was copied from the ledger.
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

// add processes the log's next batch. b.VCount, the number of offsets that the batch covers for clients, must be set. Earlier releases
// wrote a hidden batch at each failover. If b is such a batch, failover is its content, and otherwise failover is nil.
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
		// This mirrored batch comes after a failover, and the batches in between were deleted. An earlier release's detach can leave such a
		// log: it appended a copy of the records, and deleted the old batches. Clients may have written again afterwards, and the log
		// doesn't show which offsets they saw for those writes.
		return errNoDescription
	default:
		r.continueGeneration(b)
	}
	return nil
}

// beginsAfterDeletion reports whether the mirrored batch b may be a copy of records whose original batches were deleted. s is the range of
// the log that began at the latest failover. Three things must be true:
//   - b has the latest generation number in its header, so it doesn't come from a later failback.
//   - The brokers have removed the batches before b.
//   - s has had no visible record.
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

// continueGeneration decides whether a mirrored batch is visible, and if so adds its records to the result. It is for batches whose header
// has no new generation number, which would mean that mirroring was restarted. Its rules must match those of epoch.Walker, which decides
// the same for clients.
func (r *logReplay) continueGeneration(b epoch.Batch) {
	s := r.openSpan()
	hole := b.V - r.chainEnd
	ofOpenSpan := s.Kind == epoch.Mirrored && s.Gen == b.Gen && s.PEpoch == b.PEpoch
	// The batch is visible only if all of these hold:
	//   - It has the generation number and the broker's leader epoch that are stored in s.
	//   - It is no duplicate, so it begins at or after chainEnd, the end of the previous visible batch.
	//   - No write was lost before it. Each header states the size of the hole before its batch, and another size reveals a lost write. All
	//     later batches of s are then hidden too (H2).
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
		r.doubt = "" // No earlier records are left, so it no longer matters whether they were really visible.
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

// applyFailover processes a hidden batch that an earlier release wrote to mark a failover. The batch's content o includes the partition's
// leader epoch history. applyFailover checks all visible records against that history.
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
		// s begins above the records found so far, so other visible records may lie in between. The log does contain batches that clients
		// wrote, either after mirrored batches (unstamped) or at its start (offsetsAssumed). Only the backup of a failover could show which
		// offsets clients saw for these batches, and there is no such backup.
		return errNoDescription
	case r.offsetsAssumed && s.VStart <= r.ranges[0].v:
		// s would hide all records found so far. But the log's first batches are gone, so the offsets of these records are only a guess. At
		// their true offsets, the records may still be visible. So the replay fails instead of hiding them.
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
		// r.base, the backup of the offset mapping, shows where mirroring resumed after a failback. The brokers have removed all batches
		// that were mirrored since then. So nothing shows which source offset the copy has reached.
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
	// End the current mirrored range of the log, and begin an empty one with a new generation number. Delayed writes still carry the old
	// number, so they stay hidden. In a range that has ended, readers also put gaps down to the log cleaner, and not to lost writes.
	l, err := l.Cut(r.end(), pEnd, pe, (r.gen+unknownMargin)&epoch.MaxGeneration)
	if err != nil {
		return nil, err
	}
	return l.WithLiveEnd(r.visiblePEnd), nil
}

// onlyRemoved reports whether batches were written to s, the last range of the log, but have been removed. Two facts show that. No visible
// batch of s was read, and yet the log's end pEnd lies above everything that was read.
func (r *logReplay) onlyRemoved(s *epoch.Span, pEnd int64) bool {
	return r.visiblePEnd == s.PStart && r.next < pEnd
}
