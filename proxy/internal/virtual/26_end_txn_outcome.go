package virtual

import (
	"github.com/lockstep-kafka/lockstep/internal/producers"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

// UseDecider names who has protected the transactions on the cluster that clients come from.
func (h *Handlers) UseDecider(d zeroloss.Decider) { h.decider.Store(&d) }

// Recall says what this cluster has of a transaction that began at the source. ok is false while that is not known yet.
func (h *Handlers) Recall(t producers.Txn) (there producers.History, ok bool) {
	if h.moves == nil {
		return there, true
	}
	there, fate := h.recall(t)
	return there, fate != zeroloss.FateUnread
}

// recall trusts the journal of zero_loss more than the markers, because the failover has gone by it.
func (h *Handlers) recall(t producers.Txn) (producers.History, zeroloss.Fate) {
	if h.stopsAreDue() {
		return producers.History{}, zeroloss.FateUnread
	}
	there := producers.Recall(h.moves.EachFailoverProducers, t)
	fate := zeroloss.FateUntold
	if d := h.decider.Load(); d != nil {
		fate = (*d).Fate(t.TransactionalID, zeroloss.Identity{Producer: producers.Owned(t.ProducerID), Epoch: t.Epoch}, t.OwnEpoch)
	}
	switch {
	case there.Fenced:
	case fate == zeroloss.FateWhole:
		there.Outcome = producers.Committed
	case fate == zeroloss.FateAbsent:
		there.Outcome = producers.Absent
	case fate == zeroloss.FateUnknown:
		there.Outcome = producers.Unknown
		there.Lacking = false
	}
	return there, fate
}
