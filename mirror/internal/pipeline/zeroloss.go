package pipeline

import (
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/window"
)

// Clients of a protected partition wait until their records would survive the source and this process. So it keeps no pace,
// and its window is written through to the spool: a plain record would otherwise wait for a stranger's transaction.

// protection is what a protected partition keeps.
type protection struct {
	moved func() // nil unless it is protected
	// promised is the highest offset that this or a former owner has called safe. Until the log has reached it, the spool
	// may have the only copy.
	promised int64
}

// Protect makes the pipeline call moved whenever [Pipeline.Reach] may have grown. moved must not block or call the pipeline, and
// nil ends the protection.
func (p *Pipeline) Protect(moved func(), promised int64) {
	defer p.kick()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.protection = protection{moved, promised}
	p.tellMoved()
}

// tellMoved may be called too often. mu is held.
func (p *Pipeline) tellMoved() {
	if p.protection.moved != nil {
		p.protection.moved()
	}
}

// writesThrough reports whether all of the window goes to the spool at once. No client waits for a first copy, which would be
// written twice. mu is held.
func (p *Pipeline) writesThrough() bool {
	return p.protection.moved != nil && !p.reached.IsZero() && !p.shadowing()
}

// spoolDue reports whether the window has something for the spool. mu is held.
func (p *Pipeline) spoolDue(now time.Time) bool {
	if p.writesThrough() {
		return p.txns.window.Unspooled() > 0
	}
	return p.txns.window.Overdue(now.Add(-p.ws.Tuning.SpoolAfter))
}

// trim lets the window forget what the log has, unless the spool is about to get it. A marker leaves no trace in the log, so
// only the spool tells a new owner how far readers have got. A spool that falls behind is not waited for. mu is held.
func (p *Pipeline) trim(w *window.Window, to window.Start) {
	const most = 1 << 20
	if p.writesThrough() && to.Offset > w.SpooledEnd() && p.spoolErr() == nil {
		if size := w.Unspooled(); size > 0 && size < most {
			return
		}
	}
	w.Trim(to)
}

// owes reports whether the spool has promised records that neither the log nor the window knows of. mu is held.
func (p *Pipeline) owes(at int64) bool {
	if w := p.txns.window; w.Covers(at) {
		at = w.End()
	}
	return at < p.protection.promised
}

// Reach is how far a partition would survive the loss of the source and of this instance. It holds only while the destination's leader
// still has the epoch and the offset P. A broker that was elected again goes on acknowledging batches, but those are hidden records,
// because Lockstep shows only the batches of the leader epoch that it expects (H31).
type Reach struct {
	Safe, Stable int64 // All below Safe is in the log or the spool. Below Stable, each transaction has its marker too.
	Leader       conns.Leader
	P            int64 // the end of the last acknowledged batch, as the destination's brokers count offsets
}

// Reach returns false while no record may be called safe. Fronts release their clients' responses by its result. cp is the ledger's entry
// about where the log ended a few seconds ago, and may be nil.
func (p *Pipeline) Reach(cp *ledger.Checkpoint) (r Reach, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case !p.flowing || p.shadowing():
		return r, false // The pipeline is halted, or writes a compacted partition anew, and readers don't see that copy yet.
	case p.suspect != nil:
		return r, false // Somebody else has written to the log, and compaction might keep those records in place of mirrored ones (H1).
	case p.dst.Epoch != p.log.Open().PEpoch:
		return r, false // The destination has had an election, so the batches that it acknowledges now are hidden records (H31).
	}
	// Holes at the end count only if an instance that takes the partition over would know of them. It would otherwise give their offsets to
	// other records. V marks offsets as the source counts them, and P as the destination's brokers do.
	t := p.tail
	stored := max(t.VEnd, p.log.Open().VStart, p.log.Start)
	// That instance learns of the holes from the checkpoint, if that is from after the last cut and names the same last batch.
	sinceCut := cp != nil && cp.StateEpoch >= p.rec.CutAt
	if sinceCut && cp.V == t.VEnd && cp.P == t.P {
		stored = max(stored, cp.Position)
	}
	stored = min(stored, t.Position)
	r = Reach{Safe: stored, Stable: stored, Leader: p.dst, P: t.P}
	if w := p.txns.window; w.Covers(t.Position) {
		end, stable := w.Copied()
		r.Safe = max(r.Safe, end)
		r.Stable = max(r.Stable, stable)
	}
	p.protection.promised = max(p.protection.promised, r.Safe)
	return r, true
}
