package epoch

import "fmt"

// clone copies l with the given number of its spans, and leaves room for one more.
func (l *Log) clone(spans int) *Log {
	n := *l
	n.Spans = make([]Span, spans, spans+1)
	copy(n.Spans, l.Spans)
	return &n
}

// Cut truncates the log to the clients' offset t, by opening a new mirrored range (span) with the number gen. The span begins at the
// broker's log end pEnd, under the destination's leader epoch pe. The caller rounds t down to a batch's base offset. Cut deletes nothing,
// but the batches at and above t are hidden once the result is in the ledger.
//
// Cut removes the spans that start at or above t. It also removes the spans that start at or after pEnd, which exist if the destination has
// lost the log's tail. The new span starts no higher than any removed span (H5). So the caller must continue at the result's Open().VStart,
// which may lie below t. The leader epoch history is truncated to that offset too, while MaxEpoch, Start and Bump stay. Use CutLive to
// truncate visible records.
//
// An error names the invariant that the change would break, and l stays valid.
func (l *Log) Cut(t, pEnd int64, pe int32, gen int16) (*Log, error) {
	return l.openSpan(t, pEnd, Span{Kind: Mirrored, Gen: gen, PEpoch: pe})
}

// CutLive is like Cut, but for a truncation that hides visible records. It also raises the leader epoch that clients see, so that consumers
// validate their positions (M2).
func (l *Log) CutLive(t, pEnd int64, pe int32, gen int16) (*Log, error) {
	n, err := l.Cut(t, pEnd, pe, gen)
	if err != nil {
		return nil, err
	}
	n.Bump++
	return n, nil
}

// OpenNative opens the range of the log (span) that clients write to after a failover. For clients, the span begins at t, the first offset
// that was not mirrored. In the broker's log it begins at pEnd, the end of the batch that the failover has appended.
//
// Bump is the number that the proxy adds to the broker's leader epoch. OpenNative raises Bump by at least step, and far enough that clients
// see a leader epoch above MaxEpoch. So no epoch is ever used for two different records at one offset (F2, M1). The span keeps that Bump
// for good.
func (l *Log) OpenNative(t, pEnd int64, pe, step int32) (*Log, error) {
	if step < 0 {
		return nil, fmt.Errorf("epoch: bump step %d is negative", step)
	}
	bump := nativeBump(l, pe, step)
	n, err := l.openSpan(t, pEnd, Span{Kind: Native, PEpoch: pe, Bump: bump})
	if err != nil {
		return nil, err
	}
	n.Bump = bump
	return n.WithEpoch(pe+bump, n.Open().VStart), nil
}

func (l *Log) openSpan(t, pEnd int64, s Span) (*Log, error) {
	if t < 0 || pEnd < 0 {
		return nil, fmt.Errorf("epoch: a span cannot start at v%d p%d", t, pEnd)
	}
	keep := 0
	for ; keep < len(l.Spans) && l.Spans[keep].PStart < pEnd; keep++ {
	}
	if keep < len(l.Spans) {
		t = min(t, l.Spans[keep].VStart)
	}
	for keep > 0 && l.Spans[keep-1].VStart >= t {
		keep--
	}
	if s.Kind == Mirrored {
		if s.Gen < 0 {
			return nil, fmt.Errorf("epoch: generation %d is negative", s.Gen)
		}
		for i := range l.Spans {
			if l.Spans[i].Kind == Mirrored && l.Spans[i].Gen == s.Gen {
				return nil, fmt.Errorf("epoch: generation %d is taken by span %d: late writes of it would become live", s.Gen, i)
			}
		}
	}
	if o := l.Open(); o != nil && s.PEpoch < o.PEpoch {
		return nil, fmt.Errorf("epoch: new span under physical epoch %d, newest span has %d: "+
			"stale metadata, or the destination topic was re-created", s.PEpoch, o.PEpoch)
	}
	n := l.clone(keep)
	if keep > 0 && n.Spans[keep-1].PEnd > pEnd {
		n.Spans[keep-1].PEnd = pEnd
	}
	s.VStart = t
	s.PStart = pEnd
	s.PEnd = -1
	n.Spans = append(n.Spans, s)
	n.MaxEpoch = max(l.MaxEpoch, l.Chain.Newest())
	n.Chain = l.Chain.Truncate(t)
	if s.Kind == Mirrored {
		n.LastGen = s.Gen
	}
	if err := n.Validate(); err != nil {
		return nil, err
	}
	return n, nil
}

// Restart returns an empty log that begins at the source's log start. It is used when a partition is mirrored for the first time, and when
// the source's log start has passed the mirror's position (F12). It drops all spans and the leader epoch history, so the next Fetch sends
// no last fetched epoch. If l had spans, the leader epoch that clients see rises.
func (l *Log) Restart(start, pEnd int64, pe int32, gen int16) (*Log, error) {
	// Cut validates the generation number and the broker's epoch.
	n, err := l.Cut(0, pEnd, pe, gen)
	if err != nil {
		return nil, err
	}
	n.Spans = []Span{{Kind: Mirrored, Gen: gen, VStart: start, PStart: pEnd, PEpoch: pe, PEnd: -1}}
	n.Chain = nil
	n.Start = start
	if len(l.Spans) > 0 {
		n.Bump++
	}
	if err := n.Validate(); err != nil {
		return nil, err
	}
	return n, nil
}

// WithLiveEnd is called after a truncation has ended a range of the log (span). It stores p as the broker's offset at which that span's
// visible batches end, so that readers can skip the hidden rest (M7). WithLiveEnd clamps p to the span's bounds. It does nothing if the log
// has fewer than two spans.
func (l *Log) WithLiveEnd(p int64) *Log {
	i := len(l.Spans) - 2
	if i < 0 {
		return l
	}
	n := l.clone(len(l.Spans))
	n.Spans[i].PEnd = min(max(p, n.Spans[i].PStart), n.Spans[i+1].PStart)
	return n
}

// WithEpoch adds the leader epoch e of the source batch at offset start to the log's epoch history. The caller also passes the control
// batches that it doesn't copy. If nothing changes, WithEpoch returns l itself, and only then may the caller skip the ledger write.
//
// WithEpoch first drops the entries from start on, because an instance that takes over at a lower position adds the same batches again.
// Chain.Assign alone would mistake the older epoch of these batches for a divergence, and drop earlier entries.
func (l *Log) WithEpoch(e int32, start int64) *Log {
	c := l.Chain.Truncate(start).Assign(e, start)
	// All entries of c except the newest come from l.Chain, so it is enough to compare the lengths and the newest entry.
	sameChain := len(c) == len(l.Chain) && (len(c) == 0 || c[len(c)-1] == l.Chain[len(c)-1])
	// MaxEpoch is the highest epoch that the log has ever had. A rise must be stored too, so that no epoch is used twice (F2).
	if sameChain && e <= l.MaxEpoch {
		return l
	}

	n := *l
	n.Chain = c
	n.MaxEpoch = max(l.MaxEpoch, l.Chain.Newest(), e)
	return &n
}

// AdvanceStart raises the log start that clients see to n, and drops the epoch history below n. The start never moves back.
func (l *Log) AdvanceStart(n int64) *Log {
	if n <= l.Start {
		return l
	}
	c := *l
	c.Start = n
	c.Chain = l.Chain.AdvanceStart(n)
	return &c
}

// DropBelow drops the log's ranges that lie wholly below the broker's log start pStart. The newest range always stays.
func (l *Log) DropBelow(pStart int64) *Log {
	i := 0
	for i+1 < len(l.Spans) && l.Spans[i+1].PStart <= pStart {
		i++
	}
	if i == 0 {
		return l
	}
	n := *l
	n.Spans = append([]Span(nil), l.Spans[i:]...)
	return &n
}

// NextGeneration returns the next free generation, or an error if none is free. A generation is the number of a mirrored range of the log
// ([Span]), and wraps at MaxGeneration. A number is free if no span has it and the function used returns false for it. used reports whether
// batches with that number may remain in the log or may still arrive. used may be nil.
func (l *Log) NextGeneration(used func(int16) bool) (int16, error) {
	taken := make(map[int16]bool, len(l.Spans))
	last := l.LastGen
	for i := range l.Spans {
		if l.Spans[i].Kind == Mirrored {
			taken[l.Spans[i].Gen] = true
			if l.LastGen == 0 {
				last = max(last, l.Spans[i].Gen)
			}
		}
	}
	for range int(MaxGeneration) + 1 {
		if last == MaxGeneration {
			last = -1
		}
		last++
		if !taken[last] && (used == nil || !used(last)) {
			return last, nil
		}
	}
	return 0, fmt.Errorf("epoch: all %d generations still have batches in the log: wait for retention, or mirror the partition anew",
		int(MaxGeneration)+1)
}
