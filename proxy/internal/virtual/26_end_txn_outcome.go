package virtual

import (
	"github.com/lockstep-kafka/lockstep/internal/producers"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

// UseTxnRecorder sets where the handlers look up the outcomes of transactions that zero_loss protected on the clients' previous cluster.
func (h *Handlers) UseTxnRecorder(d zeroloss.TxnRecorder) { h.txnRecorder.Store(&d) }

// TxnHistory returns what this cluster has of a transaction that began at the source. ok is false while that is not known yet.
func (h *Handlers) TxnHistory(t producers.Txn) (history producers.TxnHistory, ok bool) {
	if h.moves == nil {
		return history, true
	}
	history, outcome := h.txnHistory(t)
	return history, outcome != zeroloss.TxnJournalUnread
}

// txnHistory returns the history and the outcome of a transaction that began at the source. An outcome that zero_loss has stored takes
// precedence over the transaction markers, because the failover also used the stored outcome.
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
