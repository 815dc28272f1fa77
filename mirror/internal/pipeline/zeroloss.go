package pipeline

import (
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/txnbuffer"
)

// Clients of a partition that zero_loss protects wait until their records would survive the loss of the source and of this process. So the
// partition's fetches are not paced, and its transaction buffer is written to the spool at once. Otherwise a non-transactional record would
// have to wait for another producer's open transaction.

// zeroLossState is the part of a partition's mirroring state that zero_loss needs: a callback that reports progress, and the highest offset
// that was reported as safely stored on the destination.
type zeroLossState struct {
	onProgress func() // nil unless the partition is protected
	// reportedSafe is the highest offset that any instance has reported as safely stored on the destination. Until the destination's log
	// has reached this offset, the spool may have the only copy of some records.
	reportedSafe int64
}

// Protect makes the pipeline call onProgress whenever the result of [Pipeline.SafeOffsets] may have grown. onProgress must not block or
// call the pipeline. A nil function ends the protection. reportedSafe is the highest offset that has already been reported as safe.
func (p *Pipeline) Protect(onProgress func(), reportedSafe int64) {
	defer p.wakeWorkers()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.protection = zeroLossState{onProgress, reportedSafe}
	p.notifyProgress()
}

// notifyProgress calls the callback of a protected partition. Needless calls are harmless. mu is held.
func (p *Pipeline) notifyProgress() {
	if p.protection.onProgress != nil {
		p.protection.onProgress()
	}
}

// writesThrough reports whether all batches in the transaction buffer are written to the spool at once, as zero_loss needs. That is not
// done during a first copy, because no client waits for its batches, and they would be written twice. Nor is it done while a compacted
// partition is rebuilt. mu is held.
func (p *Pipeline) writesThrough() bool {
	return p.protection.onProgress != nil && !p.reachedEndAt.IsZero() && !p.rebuilding()
}

// spoolDue reports whether the transaction buffer has batches that must be written to the spool now. mu is held.
func (p *Pipeline) spoolDue(now time.Time) bool {
	if p.writesThrough() {
		return p.txns.buffer.Unspooled() > 0
	}
	return p.txns.buffer.Overdue(now.Add(-p.ws.Tuning.SpoolAfter))
}

// trim removes from the transaction buffer the batches that are in the destination's log, unless they are about to be written to the spool.
// Markers are not copied to the log. So only the spool shows an instance that takes the partition over how far consumers may have read.
// trim doesn't wait for a spool that has fallen behind. mu is held.
func (p *Pipeline) trim(w *txnbuffer.Buffer, to txnbuffer.Start) {
	const most = 1 << 20
	if p.writesThrough() && to.Offset > w.SpooledEnd() && p.spoolErr() == nil {
		if size := w.Unspooled(); size > 0 && size < most {
			return
		}
	}
	w.Trim(to)
}

// lacksSafeRecords reports whether some records were reported as safe, but are neither in the destination's log nor in the transaction
// buffer. Only the spool can have such records. The parameter at is the end of the log. mu is held.
func (p *Pipeline) lacksSafeRecords(at int64) bool {
	if w := p.txns.buffer; w.Covers(at) {
		at = w.End()
	}
	return at < p.protection.reportedSafe
}

// SafeOffsets says up to which offset a partition's records would survive the loss of both the source and this instance. With zero_loss, it
// determines which acknowledgements producers may get.
//
// The offsets are valid only while the destination's leader still has the leader epoch in Leader, and its log still reaches offset P. A
// broker that was elected again goes on acknowledging batches. But those batches are hidden, because Lockstep shows only the batches of the
// leader epoch that it expects (H31).
type SafeOffsets struct {
	// All records below Safe are in the log or in the spool. Below Stable, each transaction's marker is stored too.
	Safe, Stable int64
	Leader       conns.Leader
	P            int64 // the end of the last acknowledged batch, as the destination's brokers count offsets
}

// SafeOffsets returns the partition's safe offsets, or false while no record may be reported as safe. Fronts use the result to release
// their clients' responses. cp is the checkpoint in the ledger, which says where the log ended a few seconds ago. cp may be nil.
func (p *Pipeline) SafeOffsets(cp *ledger.Checkpoint) (r SafeOffsets, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case !p.running || p.rebuilding():
		return r, false // The pipeline is halted, or is rebuilding a compacted partition, whose new copy clients don't see yet.
	case p.uninspected != nil:
		return r, false // Somebody else has written to the log, and compaction might keep those records in place of mirrored ones (H1).
	case p.dst.Epoch != p.log.Open().PEpoch:
		return r, false // The destination has had an election, so the batches that it acknowledges now are hidden records (H31).
	}
	// Holes at the end of the log count as safe only if an instance that takes the partition over would know of them. That instance would
	// otherwise give their offsets to other records. Fields with V are offsets as the source counts them, and fields with P are offsets as
	// the destination's brokers count them.
	t := p.tail
	stored := max(t.VEnd, p.log.Open().VStart, p.log.Start)
	// An instance that takes over learns of the holes from cp, the end of the log that is stored in the ledger. cp counts only if it was
	// stored after the last truncation, and has the same last batch as the log has now.
	sinceTruncation := cp != nil && cp.StateEpoch >= p.rec.CutAt
	if sinceTruncation && cp.V == t.VEnd && cp.P == t.P {
		stored = max(stored, cp.Position)
	}
	stored = min(stored, t.Position)
	r = SafeOffsets{Safe: stored, Stable: stored, Leader: p.dst, P: t.P}
	if w := p.txns.buffer; w.Covers(t.Position) {
		end, stable := w.SpoolProgress()
		r.Safe = max(r.Safe, end)
		r.Stable = max(r.Stable, stable)
	}
	p.protection.reportedSafe = max(p.protection.reportedSafe, r.Safe)
	return r, true
}
