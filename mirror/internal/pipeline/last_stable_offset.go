package pipeline

import (
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// heldAfter is how long a last stable offset must stand still before the status names the transaction that holds it.
const heldAfter = 3 * time.Second

// heldBack is a last stable offset below the high watermark.
type heldBack struct {
	offset, high int64     // offset -1: nothing is held back
	since        time.Time // when the offset was first seen
	found        []ledger.SourceTxn
	err          string // why the look-up failed
}

// hold records the last stable offset and the high watermark of an answer. mu is held.
func (p *Pipeline) hold(stable, high int64) {
	switch {
	case stable < 0 || high <= stable:
		p.held = heldBack{offset: -1}
	case p.held.offset != stable:
		p.held = heldBack{offset: stable, high: high, since: time.Now()}
	default:
		p.held.high = high
	}
}

// heldStatus returns nil unless the partition has been held back for heldAfter. mu is held.
func (p *Pipeline) heldStatus() *ledger.TxnStall {
	h := &p.held
	if h.offset < 0 || time.Since(h.since) < heldAfter {
		return nil
	}
	return &ledger.TxnStall{Offset: h.offset, HighWatermark: h.high, Since: h.since, Transactions: h.found, Error: h.err}
}

// HeldBy stores what the source has said about the transactions behind [Snapshot].Held.
func (p *Pipeline) HeldBy(found []ledger.SourceTxn, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.held.offset < 0 {
		return
	}
	p.held.found = found
	p.held.err = ""
	if err != nil {
		p.held.err = err.Error()
	}
	p.report()
}
