package epoch

// Epoch fencing keeps the leader epoch that clients see on the destination at or above the source's epoch, at every append. Otherwise a
// consumer that has seen the source's higher epoch would wait until a Metadata response has that epoch too.
const (
	// FenceMargin is how close the source's leader epoch may come to the epoch that clients see on the destination. If it comes closer,
	// Lockstep raises the epoch that clients see.
	FenceMargin int32 = 3
	// FenceHeadroom is how far above the source's epoch Lockstep raises the epoch that clients see.
	FenceHeadroom int32 = 10
	// BumpStep is the amount by which a failover raises the leader epoch that clients see. It exceeds the number of elections that a lost
	// source is likely to have (M1).
	BumpStep int32 = 1000
)

// Fence is the result of comparing a leader epoch of the source with the leader epoch that clients see on the destination. It says whether
// Lockstep must raise the destination's epoch, and whether mirroring must wait for that.
type Fence uint8

// These are the results of FenceFor. The zero value is not a result.
const (
	FenceNone  Fence = iota + 1
	FenceLater       // append the batch, and raise the epoch that clients see in the background
	FenceFirst       // go to EPOCH_FENCING, and append nothing until the higher epoch is stored in the ledger
)

// FenceFor compares the source's epoch e with the epoch that clients see while the destination broker's epoch is pe. e is the epoch of a
// batch to append, or the leader epoch in the source's metadata. If e comes from metadata, the caller may defer FenceFirst until the next
// append.
func (l *Log) FenceFor(e, pe int32) Fence {
	shown := l.Shown(pe)
	switch {
	case e > shown:
		return FenceFirst
	case e > shown-FenceMargin:
		return FenceLater
	}
	return FenceNone
}

// Raised returns l with the leader epoch that clients see raised to e + headroom, or l itself if FenceFor returns FenceNone. It never
// lowers the epoch. Raising the epoch needs a ledger write but no election. Outside tests, headroom is FenceHeadroom.
func (l *Log) Raised(e, pe, headroom int32) *Log {
	bump := max(l.Bump, e+headroom-pe)
	if l.FenceFor(e, pe) == FenceNone || bump == l.Bump {
		return l
	}
	n := *l
	n.Bump = bump
	return &n
}
