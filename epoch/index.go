package epoch

import "sort"

// Sample says that a live batch, one that clients see, begins at virtual offset V and physical offset P. Virtual offsets are
// the clients', and physical offsets are the broker's.
type Sample struct{ V, P int64 }

// Index is a bounded, sparse list of samples of one partition's live batches. It helps to find the physical offset of a
// virtual one in few round trips. It is only a hint, because batches describe themselves. Live batches rise in both
// offsets, so one list serves all spans.
//
// An Index is not safe for concurrent use. The zero value ignores all samples, so use NewIndex.
type Index struct {
	s    []Sample
	max  int
	step int64 // least virtual distance between samples; doubles whenever the list is full
}

// NewIndex returns an index for up to max(limit, 2) samples of 16 bytes each.
func NewIndex(limit int) *Index { return &Index{max: max(limit, 2), step: 1} }

// Len is the number of samples held.
func (x *Index) Len() int { return len(x.s) }

// Add takes a sample of a live batch, in any order. If two samples contradict each other, the physically later one
// wins, because a cut appends the new branch after the old one.
func (x *Index) Add(v, p int64) {
	if x.max == 0 {
		return
	}
	i := sort.Search(len(x.s), func(i int) bool { return x.s[i].V >= v })
	if i > 0 && x.s[i-1].P >= p {
		return // the new sample belongs to a branch that was cut
	}
	j := i
	for j < len(x.s) && x.s[j].P <= p {
		j++ // the old sample has been cut, or equals the new one
	}
	if j < len(x.s) && x.s[j].V == v {
		return
	}

	// The old samples from i to j-1 are outdated, so the neighbours are i-1 and j. A new sample that lies less than x.step
	// offsets from one of them is left out, or the index would fill up with samples that save no reading.
	nearPrevious := i > 0 && v-x.s[i-1].V < x.step
	if nearPrevious || (j < len(x.s) && x.s[j].V-v < x.step) {
		x.s = append(x.s[:i], x.s[j:]...)
		return
	}

	if i == j {
		if len(x.s) == x.max {
			x.thin()
			x.Add(v, p)
			return
		}
		x.s = append(x.s, Sample{})
		copy(x.s[i+1:], x.s[i:])
	} else {
		x.s = append(x.s[:i+1], x.s[j:]...)
	}
	x.s[i] = Sample{V: v, P: p}
}

// thin doubles the distance between samples until it has dropped some. If they are evenly spaced, it drops at least
// half.
func (x *Index) thin() {
	for n := len(x.s); len(x.s) == n; {
		x.step *= 2
		out := x.s[:1]
		for _, s := range x.s[1:] {
			if s.V-out[len(out)-1].V >= x.step {
				out = append(out, s)
			}
		}
		x.s = out
	}
}

// Floor is the sample with the largest V at or below v.
func (x *Index) Floor(v int64) (Sample, bool) {
	i := sort.Search(len(x.s), func(i int) bool { return x.s[i].V > v })
	if i == 0 {
		return Sample{}, false
	}
	return x.s[i-1], true
}

// FloorP is the sample with the largest P at or below p.
func (x *Index) FloorP(p int64) (Sample, bool) {
	i := sort.Search(len(x.s), func(i int) bool { return x.s[i].P > p })
	if i == 0 {
		return Sample{}, false
	}
	return x.s[i-1], true
}

// DropFromV forgets the samples at or above virtual offset t, after a cut.
func (x *Index) DropFromV(t int64) {
	x.s = x.s[:sort.Search(len(x.s), func(i int) bool { return x.s[i].V >= t })]
}

// DropFrom forgets the samples at or above physical offset p, after the loss of a tail.
func (x *Index) DropFrom(p int64) {
	x.s = x.s[:sort.Search(len(x.s), func(i int) bool { return x.s[i].P >= p })]
}

// DropBelow forgets the samples below physical offset p, after retention has removed their batches.
func (x *Index) DropBelow(p int64) {
	x.s = append(x.s[:0], x.s[sort.Search(len(x.s), func(i int) bool { return x.s[i].P >= p }):]...)
}

// Follow forgets the samples that the change from old to l has made wrong. These lie at or above the virtual or
// physical start of the first span that old lacks. Call it with every new snapshot of a partition before adding samples
// found under that snapshot, and add none that were found under an older one.
func (x *Index) Follow(old, l *Log) {
	for i := range l.Spans {
		s := &l.Spans[i]
		known := false
		if old != nil {
			if j := old.SpanAtP(s.PStart); j >= 0 {
				o := &old.Spans[j]
				known = o.Kind == s.Kind && o.Gen == s.Gen && o.VStart == s.VStart && o.PStart == s.PStart && o.PEpoch == s.PEpoch
			}
		}
		if !known {
			x.DropFromV(s.VStart)
			x.DropFrom(s.PStart)
			return
		}
	}
}

// SeekV returns the physical offset p at which to start reading for virtual offset v, and the span that holds p. All
// live batches that hold or follow v lie at or after p. If no span holds v, span is -1 and p is the first span's start.
// x may be nil.
//
// The caller walks from p with Walk(from, false). If the index knows the batch at p, from is that batch's virtual
// offset, and the chain is exact from there. Otherwise from is v.
func (l *Log) SeekV(x *Index, v int64) (p, from int64, span int) {
	span = l.SpanAtV(v)
	if span < 0 {
		if len(l.Spans) == 0 {
			return 0, v, -1
		}
		return l.SkipTo(l.Spans[0].PStart), v, -1
	}
	s := &l.Spans[span]
	if s.Kind == Native {
		p = s.PStart + v - s.VStart
		if span+1 < len(l.Spans) {
			p = min(p, l.Spans[span+1].PStart)
		}
		return l.SkipTo(p), v, l.SpanAtP(l.SkipTo(p))
	}
	p, from = s.PStart, v
	if x != nil {
		if f, ok := x.Floor(v); ok && f.V >= s.VStart && l.SpanAtP(f.P) == span {
			p, from = f.P, f.V
		}
	}
	if q := l.SkipTo(p); q != p {
		return q, v, l.SpanAtP(q)
	}
	return p, from, span
}

// SkipTo returns the first physical offset at or after p where a live batch may begin. It skips the dead rest of each
// closed span whose live end is known (M7).
func (l *Log) SkipTo(p int64) int64 {
	i := l.SpanAtP(p)
	if i < 0 {
		if len(l.Spans) == 0 {
			return p
		}
		i, p = 0, l.Spans[0].PStart
	}
	for ; i+1 < len(l.Spans) && l.Spans[i].PEnd >= 0 && p >= l.Spans[i].PEnd; i++ {
		p = l.Spans[i+1].PStart
	}
	return p
}

// TimeIndex is a sparse running maximum of the timestamps, in ms, of the live batches in consecutive spans. The
// broker's own index would answer with dead records too (M8). A running maximum never falls, so only the sparseness
// limits the precision of a look-up. It must hold no dead batches. After a cut, call DropFrom with the first batch that
// was cut, or start a new index.
//
// A TimeIndex is not safe for concurrent use. Create it with NewTimeIndex.
type TimeIndex struct {
	e   []timeEntry
	max int
	p   int64 // last batch added
	any bool
}

// timeEntry says that the batches from p to the next entry raise the maximum to ts. The batch at last reaches ts.
type timeEntry struct{ p, last, ts int64 }

// NewTimeIndex returns an index for up to max(limit, 2) entries of 24 bytes each.
func NewTimeIndex(limit int) *TimeIndex { return &TimeIndex{max: max(limit, 2)} }

// Add takes the next live batch. If p does not rise, it does nothing and returns false.
func (x *TimeIndex) Add(p, maxTs int64) bool {
	if x.any && p <= x.p {
		return false
	}
	x.p = p
	x.any = true
	n := len(x.e)
	if n > 0 && maxTs <= x.e[n-1].ts {
		return true
	}
	if n >= max(x.max, 2) {
		// A merged pair keeps the first p and the later maximum, so look-ups still begin early enough.
		out := x.e[:0]
		for i := 0; i < n; i += 2 {
			m := x.e[i]
			if i+1 < n {
				m.last = x.e[i+1].last
				m.ts = x.e[i+1].ts
			}
			out = append(out, m)
		}
		x.e = out
	}
	x.e = append(x.e, timeEntry{p: p, last: p, ts: maxTs})
	return true
}

// FirstAtOrAbove returns the physical offset from which to search for the first record with a timestamp of at least ts.
// No earlier live batch holds such a record. ok reports whether any batch in the index does.
func (x *TimeIndex) FirstAtOrAbove(ts int64) (p int64, ok bool) {
	i := sort.Search(len(x.e), func(i int) bool { return x.e[i].ts >= ts })
	if i == len(x.e) {
		return -1, false
	}
	return x.e[i].p, true
}

// Max returns the largest timestamp and the physical offset of the first batch that holds it. ok is false if the index
// is empty.
func (x *TimeIndex) Max() (ts, p int64, ok bool) {
	if len(x.e) == 0 {
		return -1, -1, false
	}
	m := x.e[len(x.e)-1]
	return m.ts, m.last, true
}

// End is the physical offset of the last batch added, -1 for none.
func (x *TimeIndex) End() int64 {
	if !x.any {
		return -1
	}
	return x.p
}

// DropFrom forgets the batches at or after physical offset p, after a cut or the loss of a tail. It returns the offset
// from which the caller must add live batches again. That offset is below p if an entry covered batches on both sides
// of p.
func (x *TimeIndex) DropFrom(p int64) int64 {
	if !x.any || x.p < p {
		return p
	}
	n := sort.Search(len(x.e), func(i int) bool { return x.e[i].p >= p })
	x.e = x.e[:n]
	from := p
	if n > 0 && x.e[n-1].last >= p {
		from = x.e[n-1].p
		x.e = x.e[:n-1]
	}
	// The offset of the last remaining batch is unknown. from-1 lets Add accept every batch that can follow it.
	x.p = from - 1
	x.any = len(x.e) > 0
	return from
}
