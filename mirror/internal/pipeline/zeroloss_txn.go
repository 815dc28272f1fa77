package pipeline

import (
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

// txnsNeedRelease reports whether zero_loss protects transactions. In that mode, a transaction's marker is not enough for its records to be
// written. They stay buffered until [Pipeline.Release] says that the transaction's outcome is stored on the destination.
func (p *Pipeline) txnsNeedRelease() bool {
	return p.ws.TxnsNeedRelease != nil && p.ws.TxnsNeedRelease()
}

// notifyTxnsEnded calls [Config].OnTxnsEnded if transactions have ended on the source, and can't be written until zero_loss has stored
// their outcome. Needless calls are harmless. The caller holds mu.
func (p *Pipeline) notifyTxnsEnded() {
	if p.txns.buffer.HasUnreleased() {
		p.ws.OnTxnsEnded(partkey.Of(p.topic, p.partition))
	}
}

// EndedTxns returns the transactions that have ended on the source, and whose records still wait to be written. With zero_loss, their
// outcome must be stored first, so that a failover decides alike in all partitions. The caller stores it, and then calls
// [Pipeline.Release].
func (p *Pipeline) EndedTxns() []zeroloss.LoggedTxn {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.txns.buffer.Unreleased()
}

// Release allows the records of the given transactions to be written to the destination's log. With zero_loss, an ended transaction stays
// buffered until its outcome is stored on the destination. The caller has now stored it.
func (p *Pipeline) Release(runs []zeroloss.LoggedTxn) {
	defer p.wakeWorkers()
	p.mu.Lock()
	defer p.mu.Unlock()
	if w := p.txns.buffer; w != nil {
		w.Release(runs)
		p.notifyProgress()
	}
}

// SettleLeftover decides, at a failover, about the transactions whose records are fetched but still unwritten, as described by l. It
// handles those that are still open, or whose outcome zero_loss has not stored yet. A transaction is kept if keeps returns true, and is
// otherwise discarded. SettleLeftover then updates l.Open and l.Whole. keeps must not call the pipeline.
func (p *Pipeline) SettleLeftover(l *Leftover, keeps func(r zeroloss.LoggedTxn, end int64) bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	w := p.txns.buffer
	w.ResolveTxns(keeps)
	l.Open = w.Open()
	l.Whole = w.HasAllMarkers()
}
