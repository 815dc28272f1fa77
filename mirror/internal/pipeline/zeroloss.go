package pipeline

import (
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/txnbuffer"
)

// Clients of a partition that zero_loss protects wait until their records would survive the loss of the source and of this process. Two
// things keep that wait short. The partition's fetcher doesn't pause between requests. And records that wait behind an open transaction are
// written to the spool immediately, so that their producers needn't wait until that transaction ends.

// zeroLossState is the part of a partition's mirroring state that zero_loss needs: a callback that reports progress, and the highest offset
// that was reported as safely stored on the destination.
type zeroLossState struct {
	onProgress func() // nil unless the partition is protected
	// reportedSafe is the highest offset that any instance has reported as safely stored on the destination. Until the destination's log
	// has reached this offset, the spool may have the only copy of some records.
	reportedSafe int64
}

// Protect tells the pipeline that zero_loss protects the partition, or, if onProgress is nil, that it no longer does. The pipeline calls
// onProgress whenever more records may be durable on the destination ([Pipeline.SafeOffsets]). onProgress must not block or call the
// pipeline. reportedSafe is the highest offset that any instance has already reported to the fronts as durable.
func (p *Pipeline) Protect(onProgress func(), reportedSafe int64) {
	defer p.wakeWorkers()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.protection = zeroLossState{onProgress, reportedSafe}
	p.notifyProgress()
}

// notifyProgress signals that more records may be durable on the destination. If zero_loss protects the partition, it calls the function
// that was given to [Pipeline.Protect]. Needless calls are harmless. mu is held.
func (p *Pipeline) notifyProgress() {
	if p.protection.onProgress != nil {
		p.protection.onProgress()
	}
}

// writesThrough reports whether batches that wait for transaction markers are written to the spool without delay, as zero_loss needs. It is
// false until the copy has caught up for the first time. No client waits until then, so the extra writes would be wasted. It is also false
// while a compacted partition is written a second time. mu is held.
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

// trim removes from the transaction buffer the batches that are already in the destination's log. With zero_loss, it first lets them be
// written to the spool, unless the spool has fallen behind. The spool includes the transaction markers, and the log does not. An instance
// that takes the partition over needs the markers to know how far consumers may have read. mu is held.
func (p *Pipeline) trim(w *txnbuffer.Buffer, to txnbuffer.Start) {
	const most = 1 << 20
	if p.writesThrough() && to.Offset > w.SpooledEnd() && p.spoolErr() == nil {
		if size := w.Unspooled(); size > 0 && size < most {
			return
		}
	}
	w.Trim(to)
}

// lacksSafeRecords reports whether producers may have got acknowledgements under zero_loss for records that are neither in the
// destination's log nor in the transaction buffer. Only the spool can have such records. The argument is the end offset of the log. mu is
// held.
func (p *Pipeline) lacksSafeRecords(at int64) bool {
	if w := p.txns.buffer; w.Covers(at) {
		at = w.End()
	}
	return at < p.protection.reportedSafe
}

// SafeOffsets says up to which offset a partition's records would survive the loss of both the source and this instance. With zero_loss, it
// determines which acknowledgements producers may get.
//
// The offsets are valid only while the destination's partition still has the leader epoch in Leader, and still reaches offset P. An
// acknowledgement from the destination doesn't prove that. A re-elected broker goes on acknowledging batches, but Lockstep hides them
// because of their unexpected leader epoch (H31).
type SafeOffsets struct {
	// All records below Safe are in the log or in the spool. Below Stable, each transaction's marker is stored too.
	Safe, Stable int64
	Leader       conns.Leader
	P            int64 // the end of the last acknowledged batch, as the destination's brokers count offsets
}

// SafeOffsets returns up to which offsets the partition's records would survive the loss of both the source and this instance. Fronts use
// the result to release their clients' responses. ok is false while no such promise can be made. cp is the checkpoint in the ledger, which
// says where the log ended a few seconds ago. cp may be nil.
func (p *Pipeline) SafeOffsets(cp *ledger.Checkpoint) (r SafeOffsets, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case !p.running || p.rebuilding():
		return r, false // The pipeline is halted, or is rebuilding a compacted partition, whose new copy clients don't see yet.
	case p.uninspected != nil:
		// Somebody else has written to the destination's log. Compaction might keep those records and delete mirrored ones, so the mirrored
		// records are not safe (H1).
		return r, false
	case p.dst.Epoch != p.log.Open().PEpoch:
		// The destination's leader epoch is not the one in the ledger. Lockstep hides the batches that are written under such an epoch, so
		// their acknowledgements don't count (H31).
		return r, false
	}
	// Holes after the last record, such as markers, leave no trace in the destination's log. If an instance took over and failed over
	// without knowing of them, clients' new records would get those offsets. So the result includes such holes only if they are stored
	// somewhere. Fields with V are offsets as the source counts them, and fields with P are offsets as the destination's brokers count
	// them.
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
