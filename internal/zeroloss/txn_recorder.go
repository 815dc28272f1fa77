package zeroloss

import "context"

// TxnRecorder is the interface through which a front records each transaction's consumer offsets and outcome on the destination, so that a
// failover can keep or drop the transaction as a whole. A [ReleasePolicy] that also protects transactions implements it. Only Record and
// Await may block.
type TxnRecorder interface {
	// Decides reports whether the front must record each transaction's consumer offsets and outcome in the zero-loss journal.
	Decides() bool
	// Position returns how far the front has read the journal. The caller stores it in [TxnStep].Since.
	Position() int64
	// Record writes a step to the journal, and reports whether the front may continue. The front may continue if the journal has accepted
	// the step, or if the hold is lifted. Otherwise the front must send its request to the source again.
	Record(ctx context.Context, st TxnStep) bool
	// HasNewerIntent reports whether an EndTxn of st's producer was announced in the journal after position st.Since.
	HasNewerIntent(st TxnStep) bool
	// Await waits for a write to the destination's ledger, which closes stored when it is done. Like Record, Await reports whether the
	// front may continue.
	Await(ctx context.Context, stored <-chan struct{}) bool
	// FailoverOutcome returns what a failover away from this cluster has done with a producer's last transaction. See
	// [State.FailoverOutcome].
	FailoverOutcome(id string, who Identity, ownEpoch bool) FailoverOutcome
}
