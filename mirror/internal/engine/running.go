package engine

import (
	"context"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/epochstate"
	"github.com/lockstep-kafka/lockstep/mirror/internal/pipeline"
)

// running is the state of a partition while fetchers and writers copy its batches. The partition's goroutine does the blocking work for
// them: ledger writes, and the requests that check the source for a truncation (running_truncation.go). If the end of the destination's log
// becomes uncertain, the partition enters [recovering].
type running struct {
	*Partition
	// needsRaise says that the leader epoch that clients see must be raised, because the source's leader epoch has come close to it.
	needsRaise bool
	// lacksRoom says that the destination broker's offsets have fallen behind the source's, because holes are not copied. With
	// same_offsets, the log must then be filled further and copied again.
	lacksRoom bool
	// rebuildAt is when the partition should try to get rid of its many ranges (compacted_spans.go). It is zero if there are few.
	rebuildAt time.Time
}

// next returns the most urgent job of a running partition, or nil. The caller holds mu.
func (p *running) next() job {
	switch needs := p.pipe.Needs(); {
	case needs.Inspect != nil:
		return p.inspectForeignBatches
	case p.rec.State == epoch.StateEpochFencing:
		// storeEpoch has written the raised epoch, but failed to set the state back to MIRRORING.
		return func(ctx context.Context) error {
			return p.put(ctx, func(r *ledger.PartitionState) { r.State = epoch.StateMirroring })
		}
	case needs.VisibleTail:
		return p.prepareRebuild
	case p.resuspendDue():
		return p.suspendCleaner
	case needs.ReplaceLog:
		return p.finishRebuild
	case needs.EndCheck != nil:
		return p.checkSource
	case needs.Epoch != nil:
		return p.storeEpoch
	case p.needsRaise:
		return p.raiseEpoch
	case p.logStartDue(needs):
		return p.advanceStart
	case p.mayResumeCleaner():
		return p.resumeCleaner
	case p.lacksRoom && !p.keepsStart(): // A new copy would lack the records that the source has lost.
		return p.requestRecopy
	case !p.rebuildAt.IsZero() && !time.Now().Before(p.rebuildAt):
		return p.rebuildManySpans
	}
	return nil
}

// storeEpoch adds the leader epoch of the next queued batch to the leader epoch history in the ledger. This happens before any batch of
// that epoch is appended. If necessary, the same write raises the leader epoch that clients see to at least the batch's epoch.
func (p *running) storeEpoch(ctx context.Context) error {
	p.mu.Lock()
	next := p.pipe.Needs().Epoch
	if next == nil {
		p.mu.Unlock()
		return nil
	}
	if end := p.pipe.Snapshot().Tail.VEnd; p.compacted && end < p.uncopiedEnd {
		// The compacted log has hidden batches that reach up to p.uncopiedEnd. Mirroring the same records would have made them harmless.
		// But the source's next batch, even if it is only a transaction marker, has a leader epoch that the log's history lacks. So the
		// source may have lost these records, which would then never be mirrored. That is not certain, because the recovery that hid the
		// batches has also shortened the history. An election on the destination can cause this, so the source is not blamed.
		p.slog.Info("on this compacted topic hidden batches hold records that may not be mirrored again, "+
			"and compaction would keep them instead of mirrored ones",
			"from", end, "to", p.uncopiedEnd)
		p.requestRecovery(recoveryRequest{why: "dead_behind", force: true, rebuild: &rebuildRequest{}})
		p.mu.Unlock()
		return nil
	}
	l := p.rec.Work()
	sle := max(p.src.Epoch, next.Epoch)
	pe := max(p.dst.Epoch, l.Open().PEpoch)
	p.mu.Unlock()
	l = l.WithEpoch(next.Epoch, next.Start)
	state := epoch.StateMirroring
	if next.Epoch > l.Shown(pe) {
		// No batch of this epoch is appended before the raised epoch is in the ledger.
		p.slog.Info("state", "to", epoch.StateEpochFencing, "epoch", next.Epoch, "shown", l.Shown(pe))
		state = epoch.StateEpochFencing
	}
	l = p.withRaisedEpoch(l, sle, pe)
	err := p.put(ctx, func(r *ledger.PartitionState) {
		epochstate.SetWorkLog(r, l)
		r.State = state
	})
	if err == nil && state != epoch.StateMirroring {
		err = p.put(ctx, func(r *ledger.PartitionState) { r.State = epoch.StateMirroring })
	}
	if err != nil {
		return err
	}
	p.pipe.Advance(pipeline.Done{})
	return nil
}

// withRaisedEpoch returns a log in which the leader epoch that clients see is safely above the source's leader epoch sle. It returns l
// itself if no raise is needed. pe is the destination's leader epoch.
func (p *Partition) withRaisedEpoch(l *epoch.Log, sle, pe int32) *epoch.Log {
	if !p.epochNeedsRaise(sle, l, pe) {
		return l
	}
	n := *l
	n.Bump = max(l.Bump, sle+p.eng.frontEpochRaise.Load()+p.epochHeadroom()+p.eng.Tuning.FencingStep-pe)
	return &n
}

// raiseEpoch raises the leader epoch that clients see on the destination, so that it stays above the source's. It is called when the
// source's metadata shows a new leader epoch, before any batch with that epoch has been fetched.
func (p *running) raiseEpoch(ctx context.Context) error {
	p.mu.Lock()
	l := p.rec.Work()
	sle := p.src.Epoch
	pe := max(p.dst.Epoch, l.Open().PEpoch)
	p.needsRaise = false
	p.mu.Unlock()
	n := p.withRaisedEpoch(l, sle, pe)
	if n == l {
		return nil
	}
	err := p.put(ctx, func(r *ledger.PartitionState) { epochstate.SetWorkLog(r, n) })
	if err != nil {
		p.mu.Lock()
		p.needsRaise = true
		p.mu.Unlock()
	}
	return err
}

// advanceStart stores the source's log start offset in the ledger. Retention and DeleteRecords on the source thus also move the log start
// that clients see on the destination.
func (p *running) advanceStart(ctx context.Context) error {
	p.mu.Lock()
	l := p.rec.Work()
	p.mu.Unlock()
	n := l.AdvanceStart(p.pipe.Needs().LogStart)
	if n == l {
		return nil
	}
	if ok, err := p.mayMoveStart(ctx, l, p.pipe.Snapshot().Tail.VEnd, n.Start); !ok {
		return err
	}
	return p.put(ctx, func(r *ledger.PartitionState) { epochstate.SetWorkLog(r, n) })
}
