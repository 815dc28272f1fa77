package zeroloss

import "context"

// TxnRecorder lets a front store each transaction's consumer offsets and outcome in a topic on the destination, the zero-loss journal. A
// failover uses these entries to keep or drop each transaction as a whole. A [ReleasePolicy] implements TxnRecorder too if it can protect
// transactions. Only Record and Await may block.
type TxnRecorder interface {
	// Decides reports whether the front must record each transaction's consumer offsets and outcome in the zero-loss journal.
	Decides() bool
	// Position returns how far the front has read the journal. The caller stores it in [TxnStep].Since.
	Position() int64
	// Record writes one event of a transaction to the journal. It returns true if the journal has accepted the event, or if the hold is
	// lifted. The front may then go on with the client's request. Otherwise the event may be outdated, and the front must handle the
	// client's request again from the start.
	Record(ctx context.Context, st TxnStep) bool
	// HasNewerIntent reports whether st's producer has begun to end a transaction in the meantime. That is so if a front has recorded an
	// EndTxn request of the producer after the journal position st.Since.
	HasNewerIntent(st TxnStep) bool
	// Await waits for a write to the destination's ledger. The writer closes the channel when the write is done. Await reports whether the
	// front may go on with the client's request.
	Await(ctx context.Context, stored <-chan struct{}) bool
	// FailoverOutcome returns what a failover away from this cluster has done with a producer's last transaction. See
	// [State.FailoverOutcome].
	FailoverOutcome(id string, who Identity, ownEpoch bool) FailoverOutcome
}
