package zeroloss

import "context"

// Decider is a [Gate] that also protects transactions. Only Record and Await may block.
type Decider interface {
	// Decides reports whether the offsets and the end of a transaction must be recorded.
	Decides() bool
	// Position is for [Step].Since.
	Position() int64
	// Record reports whether the front may go on, because the journal has the step or the hold is lifted. Otherwise the
	// source must be asked again.
	Record(ctx context.Context, st Step) bool
	// WentOn is [State.WentOn].
	WentOn(st Step) bool
	// Await is Record for a write to the destination's ledger, which closes stored.
	Await(ctx context.Context, stored <-chan struct{}) bool
	// Fate is for the producers that have left the gate's cluster by a failover. It is [State.Fate].
	Fate(id string, who Identity, ownEpoch bool) Fate
}
