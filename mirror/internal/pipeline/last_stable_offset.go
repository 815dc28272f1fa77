package pipeline

import (
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// stallReportAfter is how long a last stable offset must stay unchanged before the status reports the transaction that blocks it.
const stallReportAfter = 3 * time.Second

// stableOffsetStall describes a source partition whose last stable offset is stuck below the high watermark because of an open transaction.
// The status uses it to report since when, and which transactions are the cause.
type stableOffsetStall struct {
	offset, high int64     // offset is -1 if the last stable offset is not stuck
	since        time.Time // when the last stable offset was first seen at this value
	found        []ledger.SourceTxn
	err          string // why the look-up of the open transactions failed
}

// trackStall stores the last stable offset and the high watermark of a Fetch response. mu is held.
func (p *Pipeline) trackStall(stable, high int64) {
	switch {
	case stable < 0 || high <= stable:
		p.stall = stableOffsetStall{offset: -1}
	case p.stall.offset != stable:
		p.stall = stableOffsetStall{offset: stable, high: high, since: time.Now()}
	default:
		p.stall.high = high
	}
}

// stallStatus returns nil unless the last stable offset has been stuck for stallReportAfter. mu is held.
func (p *Pipeline) stallStatus() *ledger.TxnStall {
	h := &p.stall
	if h.offset < 0 || time.Since(h.since) < stallReportAfter {
		return nil
	}
	return &ledger.TxnStall{Offset: h.offset, HighWatermark: h.high, Since: h.since, Transactions: h.found, Error: h.err}
}

// SetBlockingTxns stores the open transactions that block the source's last stable offset, or the error from looking them up. They appear
// in [Snapshot].Stall.
func (p *Pipeline) SetBlockingTxns(found []ledger.SourceTxn, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.stall.offset < 0 {
		return
	}
	p.stall.found = found
	p.stall.err = ""
	if err != nil {
		p.stall.err = err.Error()
	}
	p.publishStatus()
}
