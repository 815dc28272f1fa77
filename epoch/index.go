package epoch

import "sort"

// Sample is one entry of an [Index], which translates clients' offsets to the broker's. It says that a visible batch begins at offset V for
// clients, and at offset P in the broker's log.
type Sample struct{ V, P int64 }

// Index is a bounded, sparse, in-memory offset index of one mirrored partition. It maps offsets that clients see (virtual) to the broker's
// offsets (physical), so that the proxy finds a batch in few round trips. It is only a hint, because each batch's header has the true
// offsets. Visible batches rise in both offsets, so one sorted list serves the whole log.
//
// An Index is not safe for concurrent use. The zero value ignores all samples, so use NewIndex.
type Index struct {
	s    []Sample
	max  int
	step int64 // the minimum distance between samples, in clients' offsets; doubles whenever the list is full
}

// NewIndex returns an index for up to max(limit, 2) samples of 16 bytes each.
func NewIndex(limit int) *Index { return &Index{max: max(limit, 2), step: 1} }

// Len returns the number of samples in the index.
func (x *Index) Len() int { return len(x.s) }

// Add adds a visible batch that begins at offset v for clients and at the broker's offset p. Batches may be added in any order. If two
// samples contradict each other, the sample with the higher p wins, because records that replace truncated ones are appended after them.
func (x *Index) Add(v, p int64) {
	if x.max == 0 {
		return
	}
	i := sort.Search(len(x.s), func(i int) bool { return x.s[i].V >= v })
	if i > 0 && x.s[i-1].P >= p {
		return // the new sample's batch has been truncated
	}
	j := i
	for j < len(x.s) && x.s[j].P <= p {
		j++ // the old sample's batch has been truncated, or the old sample equals the new one
	}
	if j < len(x.s) && x.s[j].V == v {
		return
	}

	// The index entries from i to j-1 are outdated, so the new entry's neighbours are i-1 and j. The new entry is dropped if it lies less
	// than x.step offsets from a neighbour. So close an entry would hardly shorten a search in the log, and would only fill the index.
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

// thin doubles the minimum distance between samples until some samples are dropped. If the samples are evenly spaced, at least half of them
// are dropped.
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

// Floor returns the index entry for the last batch that begins at or below v, where v is an offset as clients see it.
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

// DropFromV removes the samples at or above the clients' offset t, after a truncation.
func (x *Index) DropFromV(t int64) {
	x.s = x.s[:sort.Search(len(x.s), func(i int) bool { return x.s[i].V >= t })]
}

// DropFrom removes the index entries for the batches at or above offset p of the broker's log. Call it after the broker has lost the log's
// tail.
func (x *Index) DropFrom(p int64) {
	x.s = x.s[:sort.Search(len(x.s), func(i int) bool { return x.s[i].P >= p })]
}

// DropBelow removes the samples below the broker's offset p, after retention has removed their batches.
func (x *Index) DropBelow(p int64) {
	x.s = append(x.s[:0], x.s[sort.Search(len(x.s), func(i int) bool { return x.s[i].P >= p }):]...)
}

// Follow removes the samples that became wrong when the partition's log changed from old to l. It finds the first range of the log ([Span])
// that is new in l, and removes the samples from that range's start on. Call Follow with every new snapshot of the log, before adding
// samples that were found with that snapshot. Don't add samples that were found with an older snapshot.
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

// SeekV translates v, an offset as clients see it, to the broker's offset p at which to start reading. All visible batches that contain or
// follow v lie at or after p. The index x makes p more precise, and may be nil. span is the index of the range in l.Spans that contains p.
// If no range contains v, span is -1 and p is the first range's start.
//
// The caller reads from p, and uses l.Walk(from, false) to find out which batches are visible. If x lists the batch at p, from is that
// batch's offset as clients see it. The walk can then detect any batch that is missing after that one. Otherwise from is v.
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

// SkipTo returns the first offset of the broker at or after p at which a visible batch may begin. Each range of the log ([Span]) but the
// newest may end with hidden batches. SkipTo skips these batches if the range's PEnd shows where they begin (M7).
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

// TimeIndex is a sparse in-memory index from timestamps, in ms, to the broker's offsets, for look-ups by time in a mirrored partition. The
// broker's own time index can't be used, because it would also find hidden records (M8).
//
// The index stores the running maximum of the timestamps of consecutive visible batches. A running maximum never falls, so only the
// sparseness limits the precision of a look-up. The index must contain no hidden batches. After a truncation, call DropFrom with the first
// truncated batch, or start a new index.
//
// A TimeIndex is not safe for concurrent use. Create it with NewTimeIndex.
type TimeIndex struct {
	e   []timeEntry
	max int
	p   int64 // the broker's offset of the last batch that was added
	any bool
}

// timeEntry is one entry of a [TimeIndex], for the batches from the broker's offset p up to the next entry. ts is the highest timestamp up
// to the end of these batches, and last is the offset of the batch that has that timestamp.
type timeEntry struct{ p, last, ts int64 }

// NewTimeIndex returns an index for up to max(limit, 2) entries of 24 bytes each.
func NewTimeIndex(limit int) *TimeIndex { return &TimeIndex{max: max(limit, 2)} }

// Add adds the next visible batch, with the broker's offset p and the highest timestamp maxTs. If p is not above the last batch's offset,
// Add does nothing and returns false.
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
		// The index is full, so merge its entries in pairs. A merged entry keeps the first entry's offset and the second entry's timestamp,
		// so look-ups still begin early enough.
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

// FirstAtOrAbove returns the broker's offset from which to search for the first record with a timestamp of at least ts. No earlier visible
// batch has such a record. ok reports whether any batch in the index has such a record.
func (x *TimeIndex) FirstAtOrAbove(ts int64) (p int64, ok bool) {
	i := sort.Search(len(x.e), func(i int) bool { return x.e[i].ts >= ts })
	if i == len(x.e) {
		return -1, false
	}
	return x.e[i].p, true
}

// Max returns the largest timestamp, and the broker's offset of the first batch with that timestamp. ok is false if the index is empty.
func (x *TimeIndex) Max() (ts, p int64, ok bool) {
	if len(x.e) == 0 {
		return -1, -1, false
	}
	m := x.e[len(x.e)-1]
	return m.ts, m.last, true
}

// End returns the broker's offset of the last batch that was added, or -1 if there is none.
func (x *TimeIndex) End() int64 {
	if !x.any {
		return -1
	}
	return x.p
}

// DropFrom removes the batches at or after the broker's offset p, after a truncation or the loss of the log's tail. It returns the offset
// from which the caller must add visible batches again. That offset is below p if an entry covered batches on both sides of p.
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
	// Add rejects a batch at or below x.p, which normally is the offset of the last batch. That offset is unknown now, so use from-1, which
	// lets the caller add batches from the offset from on.
	x.p = from - 1
	x.any = len(x.e) > 0
	return from
}
