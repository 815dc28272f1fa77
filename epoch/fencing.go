package epoch

// Epoch fencing keeps the leader epoch that clients see on the destination at or above the source's epoch, at every append. Otherwise a
// consumer that has seen the source's higher epoch would wait until a Metadata response has that epoch too.
const (
	// FenceMargin is how close the source's leader epoch may come to the epoch that clients see on the destination. If it comes closer,
	// Lockstep raises the epoch that clients see.
	FenceMargin int32 = 3
	// FenceHeadroom is how far above the source's epoch Lockstep raises the epoch that clients see.
	FenceHeadroom int32 = 10
	// BumpStep is the amount by which a failover raises the leader epoch that clients see. The source may go on holding elections that the
	// mirror never learns about. The step is large so that the source is unlikely to reach the new epoch. If both clusters wrote under the
	// same epoch, consumers could not detect that the logs have diverged (M1).
	BumpStep int32 = 1000
)

// Fence is the result of comparing a leader epoch of the source with the leader epoch that clients see on the destination. It says whether
// Lockstep must raise the destination's epoch, and whether mirroring must wait for that.
type Fence uint8

// These are the results of FenceFor. The zero value is not a result.
const (
	FenceNone Fence = iota + 1
	// FenceLater means that the mirror may go on appending. Meanwhile, a background task raises the epoch that clients see.
	FenceLater
	FenceFirst // go to EPOCH_FENCING, and append nothing until the higher epoch is stored in the ledger
)

// FenceFor decides whether the leader epoch that clients see must be raised, to stay above the source's epoch e. pe is the destination
// broker's own epoch, from which the clients' epoch is computed.
//
// e comes from a batch that is about to be appended, or from the source's metadata. If e comes from metadata, even the result FenceFirst
// needs no action before the next append.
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

// Raised returns a copy of l in which clients see the leader epoch e + headroom. e is the source's epoch, and pe is the destination
// broker's own. If clients already see an epoch that is far enough above e ([Log.FenceFor]), Raised returns l itself. It never lowers the
// epoch.
//
// Raising the epoch needs a ledger write but no election. Outside tests, headroom is FenceHeadroom.
func (l *Log) Raised(e, pe, headroom int32) *Log {
	bump := max(l.Bump, e+headroom-pe)
	if l.FenceFor(e, pe) == FenceNone || bump == l.Bump {
		return l
	}
	n := *l
	n.Bump = bump
	return &n
}
