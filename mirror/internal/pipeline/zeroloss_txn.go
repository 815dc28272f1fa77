package pipeline

import (
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

// decides reports whether transactions wait in the window until the journal has their outcome.
func (p *Pipeline) decides() bool { return p.ws.Decides != nil && p.ws.Decides() }

// tellEnded may be called too often. mu is held.
func (p *Pipeline) tellEnded() {
	if p.txns.window.Waits() {
		p.ws.Ended(partkey.Of(p.topic, p.partition))
	}
}

// Ended returns the transactions that wait for [Pipeline.Release].
func (p *Pipeline) Ended() []zeroloss.Run {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.txns.window.Ended()
}

// Release lets transactions go on into the log.
func (p *Pipeline) Release(runs []zeroloss.Run) {
	defer p.kick()
	p.mu.Lock()
	defer p.mu.Unlock()
	if w := p.txns.window; w != nil {
		w.Release(runs)
		p.tellMoved()
	}
}

// SettleLeftover decides about the transactions in the [Leftover] that are not released, and brings that up to date. keeps must
// not call the pipeline.
func (p *Pipeline) SettleLeftover(l *Leftover, keeps func(r zeroloss.Run, end int64) bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	w := p.txns.window
	w.Settle(keeps)
	l.Open = w.Open()
	l.Whole = w.Whole()
}
