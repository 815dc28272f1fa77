package epoch

// Epoch fencing keeps the epoch shown at or above the source's at every append (DLE >= SLE). Otherwise a consumer that
// brings an epoch from the source would wait for Metadata to reach it.
const (
	// FenceMargin is how close the source's epoch may come to the epoch shown before that is raised.
	FenceMargin int32 = 3
	// FenceHeadroom is how far above the source's epoch the one shown is raised.
	FenceHeadroom int32 = 10
	// BumpStep is the amount by which a stop raises the epoch shown. It exceeds the number of elections that a lost
	// source is likely to have (M1).
	BumpStep int32 = 1000
)

// Fence says whether a source epoch requires a higher epoch shown, and how soon.
type Fence uint8

// These are the results of FenceFor. The zero value is not a result.
const (
	FenceNone  Fence = iota + 1
	FenceLater       // append, and raise the epoch shown in the background
	FenceFirst       // go to EPOCH_FENCING, and append nothing until the raise is in the ledger
)

// FenceFor compares e with the epoch shown under the physical leader epoch pe. e is the epoch of a batch to append, or
// the leader epoch in the source's metadata. In the second case, FenceFirst can wait until the next append.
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

// Raised returns l with the epoch shown raised to e + headroom, or l itself if FenceFor returns FenceNone. It never
// lowers the epoch. A raise needs a ledger write but no election. Outside tests, headroom is FenceHeadroom.
func (l *Log) Raised(e, pe, headroom int32) *Log {
	bump := max(l.Bump, e+headroom-pe)
	if l.FenceFor(e, pe) == FenceNone || bump == l.Bump {
		return l
	}
	n := *l
	n.Bump = bump
	return &n
}
