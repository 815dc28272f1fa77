package pipeline

import (
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

// txnsNeedRelease reports whether ended transactions wait in the transaction buffer until the zero-loss journal has their outcome.
func (p *Pipeline) txnsNeedRelease() bool {
	return p.ws.TxnsNeedRelease != nil && p.ws.TxnsNeedRelease()
}

// notifyTxnsEnded calls [Config].OnTxnsEnded if transactions wait for [Pipeline.Release]. Needless calls are harmless. mu is held.
func (p *Pipeline) notifyTxnsEnded() {
	if p.txns.buffer.HasUnreleased() {
		p.ws.OnTxnsEnded(partkey.Of(p.topic, p.partition))
	}
}

// EndedTxns returns the transactions that have ended on the source and wait for [Pipeline.Release].
func (p *Pipeline) EndedTxns() []zeroloss.LoggedTxn {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.txns.buffer.Unreleased()
}

// Release allows the given transactions to leave the transaction buffer, and to be written to the destination's log.
func (p *Pipeline) Release(runs []zeroloss.LoggedTxn) {
	defer p.wakeWorkers()
	p.mu.Lock()
	defer p.mu.Unlock()
	if w := p.txns.buffer; w != nil {
		w.Release(runs)
		p.notifyProgress()
	}
}

// SettleLeftover decides about the transactions in the [Leftover] that are still open or wait for [Pipeline.Release]. A transaction is kept
// if keeps returns true, and is otherwise discarded. SettleLeftover then updates l. keeps must not call the pipeline.
func (p *Pipeline) SettleLeftover(l *Leftover, keeps func(r zeroloss.LoggedTxn, end int64) bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	w := p.txns.buffer
	w.ResolveTxns(keeps)
	l.Open = w.Open()
	l.Whole = w.HasAllMarkers()
}
