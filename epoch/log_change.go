package epoch

import "fmt"

// clone returns a copy of l in which l.Spans is cut to the given length, with capacity for one more element.
func (l *Log) clone(spans int) *Log {
	n := *l
	n.Spans = make([]Span, spans, spans+1)
	copy(n.Spans, l.Spans)
	return &n
}

// Cut truncates the log to t, an offset as clients see it. The caller rounds t down to a batch's base offset. Cut deletes nothing, but the
// batches at and above t are hidden once the result is in the ledger. Cut doesn't change the log start or the leader epoch that clients
// see. If consumers may have read the truncated records, use [Log.CutLive], which raises that epoch.
//
// Cut works by opening a new mirrored range of the log ([Span]). The range begins at the broker's log end pEnd, under the destination's
// leader epoch pe. Its batches will have the generation number gen in their headers.
//
// Cut removes the ranges that start at or above t. It also removes those that start at or after pEnd, which exist if the destination has
// lost the log's tail. The new range starts no higher than any removed range (H5). So the caller must continue at the result's
// Open().VStart, which may lie below t. The leader epoch history is truncated to that offset too, but MaxEpoch stays.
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
// that was not mirrored. In the broker's log, it begins at pEnd. If the failover has appended a hidden batch ([Opening]), pEnd is the end
// of that batch.
//
// OpenNative also raises the leader epoch that clients see, by at least step and above every epoch that the log has ever had. So clients'
// new records never get the epoch of records that were at the same offsets before (F2, M1). The span stores for good how much the proxy
// adds to the broker's epochs (Span.Bump).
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

// ChainBelow returns the leader epoch history of the records below offset t.
//
// If retention has removed all of these records, the history begins at t with the epoch that was the newest then. That entry stays. Without
// it, a failback could not tell that the other cluster's oldest records were ever mirrored, and would take them for diverged.
func (l *Log) ChainBelow(t int64) Chain {
	if t > 0 && t == l.Start {
		return l.Chain.Truncate(t + 1)
	}
	return l.Chain.Truncate(t)
}

// Restart returns an empty log that begins at the source's log start. It is used when a partition is mirrored for the first time, and when
// the source's log start has passed the mirror's position (F12). It hides all existing records and drops the leader epoch history, so the
// next Fetch sends no last fetched epoch. Unless the log is new, the leader epoch that clients see rises, as after any truncation of
// visible records.
func (l *Log) Restart(start, pEnd int64, pe int32, gen int16) (*Log, error) {
	// Cut is called for its checks: gen must be unused, and pe must not be lower than before.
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

// WithLiveEnd stores where the visible batches end in the log's second newest range ([Span]), so that readers can skip the hidden rest
// (M7). Call it after a truncation, which has ended that range and opened the newest. p is an offset of the broker, and is clamped to the
// range's bounds. If the log has no second newest range, WithLiveEnd does nothing.
func (l *Log) WithLiveEnd(p int64) *Log {
	i := len(l.Spans) - 2
	if i < 0 {
		return l
	}
	n := l.clone(len(l.Spans))
	n.Spans[i].PEnd = min(max(p, n.Spans[i].PStart), n.Spans[i+1].PStart)
	return n
}

// WithEpoch adds an entry to the log's leader epoch history: the source's batch at offset start has the epoch e. Call it for control
// batches too, although they are not copied. If nothing changes, WithEpoch returns l itself, and only then may the caller skip the ledger
// write.
//
// WithEpoch first drops the history from start on. The history may already extend beyond start, if another instance had fetched further
// before this one took the partition over. [Chain.Assign] would then mistake the older epoch e for a divergence, and drop earlier entries.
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

// DropBelow shortens l.Spans after retention has deleted records. It drops the entries that describe only offsets below pStart, the
// broker's log start. The newest entry always stays.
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

// NextGeneration returns the next free generation, or an error if none is free. A generation is a number that identifies a mirrored range
// of the log ([Span]). The numbers wrap around at MaxGeneration.
//
// NextGeneration skips the numbers of existing ranges. It also skips a number n if used(n) is true, which means that batches with that
// number may remain in the log or may still arrive. The callback may be nil.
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
