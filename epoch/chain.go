package epoch

import "sort"

// Entry is one entry of a log's leader epoch history: an epoch, and the offset at which that epoch begins.
type Entry struct {
	Epoch int32 `json:"e"`
	Start int64 `json:"s"`
}

// Chain is the leader epoch history of a log, like Kafka's LeaderEpochFileCache. It lists each epoch with its first offset, and both rise
// strictly. The mirror builds it from the source's batches, including the control batches that it doesn't copy. The methods never change
// the receiver, so snapshots of a log can share a Chain.
type Chain []Entry

// Newest returns the newest epoch, or -1 if c is empty.
func (c Chain) Newest() int32 {
	if len(c) == 0 {
		return -1
	}
	return c[len(c)-1].Epoch
}

// At returns the epoch of the record at offset off, or -1 if off lies before the first entry.
func (c Chain) At(off int64) int32 {
	i := sort.Search(len(c), func(i int) bool { return c[i].Start > off })
	if i == 0 {
		return -1
	}
	return c[i-1].Epoch
}

// Assign adds the entry (e, start), after dropping the entries whose epoch or start is at least as high. It changes
// nothing if the newest entry has epoch e and begins at or below start (LeaderEpochFileCache.assign).
func (c Chain) Assign(e int32, start int64) Chain {
	if n := len(c); n > 0 && c[n-1].Epoch == e && start >= c[n-1].Start {
		return c
	}
	n := len(c)
	for n > 0 && (c[n-1].Epoch >= e || c[n-1].Start >= start) {
		n--
	}
	out := make(Chain, n, n+1)
	copy(out, c[:n])
	return append(out, Entry{Epoch: e, Start: start})
}

// Truncate drops the entries that start at or above n
// (LeaderEpochFileCache.truncateFromEnd), also when n is at or above the log
// end.
func (c Chain) Truncate(n int64) Chain {
	i := sort.Search(len(c), func(i int) bool { return c[i].Start >= n })
	return c[:i:i]
}

// AdvanceStart moves the log start to n: entries that start at or below n
// collapse into the newest of them, which then starts at n
// (LeaderEpochFileCache.truncateFromStart).
func (c Chain) AdvanceStart(n int64) Chain {
	i := sort.Search(len(c), func(i int) bool { return c[i].Start > n })
	switch {
	case i == 0:
		return c // Every epoch begins above the new log start, so no entry changes.
	case i == 1 && c[0].Start == n:
		return c // The history starts at n already.
	}

	out := make(Chain, 0, len(c)-i+1)
	out = append(out, Entry{Epoch: c[i-1].Epoch, Start: n})
	return append(out, c[i:]...)
}

// EndOffsetFor computes the response to OffsetForLeaderEpoch for epoch e, on a log that ends at end. It returns the largest known epoch <=
// e and that epoch's end offset, or (-1, -1) if they are undefined (LeaderEpochFileCache.endOffsetFor).
func (c Chain) EndOffsetFor(e int32, end int64) (int32, int64) {
	if e == -1 {
		return -1, -1
	}
	if len(c) > 0 && c.Newest() == e {
		return e, end
	}
	i := sort.Search(len(c), func(i int) bool { return c[i].Epoch > e })
	switch i {
	case len(c): // the history has no epoch above e
		return -1, -1
	case 0: // e lies below all known epochs
		return e, c[0].Start
	}
	return c[i-1].Epoch, c[i].Start
}
