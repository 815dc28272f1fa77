package virtual

import (
	"github.com/lockstep-kafka/lockstep/internal/producers"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

// UseTxnRecorder sets where the handlers look up the outcomes of transactions that zero_loss protected on the clients' previous cluster.
func (h *Handlers) UseTxnRecorder(d zeroloss.TxnRecorder) { h.txnRecorder.Store(&d) }

// TxnHistory reports what became of a transaction that began at the source, such as whether it was committed and its records were mirrored.
// ok is false if this instance can't tell yet.
func (h *Handlers) TxnHistory(t producers.Txn) (history producers.TxnHistory, ok bool) {
	if h.moves == nil {
		return history, true
	}
	history, outcome := h.txnHistory(t)
	return history, outcome != zeroloss.TxnJournalUnread
}

// txnHistory reports what became of a transaction that began at the source. The first result is based on the records and markers that the
// mirror saw. The second is the outcome in the zero-loss journal, if the transaction was protected. That outcome overrides the markers,
// because the failover followed it too.
func (h *Handlers) txnHistory(t producers.Txn) (producers.TxnHistory, zeroloss.FailoverOutcome) {
	if h.failoversPending() {
		return producers.TxnHistory{}, zeroloss.TxnJournalUnread
	}
	history := producers.ReconstructTxn(h.moves.EachFailoverProducers, t)
	outcome := zeroloss.TxnNotRecorded
	if d := h.txnRecorder.Load(); d != nil {
		outcome = (*d).FailoverOutcome(t.TransactionalID, zeroloss.Identity{
			Producer: producers.UndisguiseID(t.ProducerID),
			Epoch:    t.Epoch,
		}, t.OwnEpoch)
	}
	switch {
	case history.Fenced:
	case outcome == zeroloss.TxnKept:
		history.Outcome = producers.Committed
	case outcome == zeroloss.TxnAbsent:
		history.Outcome = producers.Absent
	case outcome == zeroloss.TxnUncertain:
		history.Outcome = producers.Unknown
		history.CommitMissing = false
	}
	return history, outcome
}
