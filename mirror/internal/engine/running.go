package engine

import (
	"context"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/epochstate"
	"github.com/lockstep-kafka/lockstep/mirror/internal/pipeline"
)

// running is the state in which fetchers and writers drive the pipeline. The
// partition's goroutine does what they can't wait for: ledger writes, and questions
// to the source (running_truncation.go). Any doubt leads to [recovering].
type running struct {
	*Partition
	bump  bool // the epoch shown must be raised, because the source's comes near it
	short bool // the log lacks room for its holes
}

// next returns the most urgent job of a running partition, or nil. mu is held.
func (p *running) next() job {
	switch needs := p.pipe.Needs(); {
	case needs.Inspect != nil:
		return p.inspect
	case p.rec.State == epoch.StateEpochFencing: // assign has written the raised epoch, but its second write failed
		return func(ctx context.Context) error {
			return p.put(ctx, func(r *ledger.PartitionState) { r.State = epoch.StateMirroring })
		}
	case needs.Prepare:
		return p.prepare
	case p.holdDue():
		return p.holdCleaner
	case needs.Switch:
		return p.switchOver
	case needs.Question != nil:
		return p.askSource
	case needs.Epoch != nil:
		return p.assign
	case p.bump:
		return p.raise
	case needs.LogStart > 0:
		return p.advanceStart
	case p.releasable():
		return p.releaseCleaner
	case p.short:
		return p.askForRoom
	}
	return nil
}

// assign adds the epoch of the queue's head to the chain, before any batch of that epoch is appended. The same write
// keeps the epoch shown to clients at or above it.
func (p *running) assign(ctx context.Context) error {
	p.mu.Lock()
	next := p.pipe.Needs().Epoch
	if next == nil {
		p.mu.Unlock()
		return nil
	}
	if end := p.pipe.Snapshot().Tail.VEnd; p.compacted && end < p.awaits {
		// The dead batches that await their copies are from an epoch that the source has since lost. That also holds
		// where the source now has only a transaction marker.
		p.slog.Warn("on this compacted topic hidden batches hold records that the source has lost, "+
			"and compaction would keep them instead of mirrored ones",
			"from", end, "to", p.awaits)
		p.doubt(regen{why: "dead_behind", force: true, rebuild: &rebuild{}})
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
		// No batch of this epoch is appended before the raise is in the ledger.
		p.slog.Info("state", "to", epoch.StateEpochFencing, "epoch", next.Epoch, "shown", l.Shown(pe))
		state = epoch.StateEpochFencing
	}
	l = p.raised(l, sle, pe)
	err := p.put(ctx, func(r *ledger.PartitionState) {
		epochstate.SetWork(r, l)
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

// raised is l with a bump such that the epoch shown stays above the source's
// leader epoch sle.
func (p *Partition) raised(l *epoch.Log, sle, pe int32) *epoch.Log {
	if !p.near(sle, l, pe) {
		return l
	}
	n := *l
	n.Bump = max(l.Bump, sle+p.eng.raise.Load()+p.lead()+p.eng.Tuning.FencingStep-pe)
	return &n
}

// raise raises the shown epoch for a source epoch that no batch carries yet.
func (p *running) raise(ctx context.Context) error {
	p.mu.Lock()
	l := p.rec.Work()
	sle := p.src.Epoch
	pe := max(p.dst.Epoch, l.Open().PEpoch)
	p.bump = false
	p.mu.Unlock()
	n := p.raised(l, sle, pe)
	if n == l {
		return nil
	}
	err := p.put(ctx, func(r *ledger.PartitionState) { epochstate.SetWork(r, n) })
	if err != nil {
		p.mu.Lock()
		p.bump = true
		p.mu.Unlock()
	}
	return err
}

// advanceStart takes the source's log start into the ledger (retention and
// DeleteRecords there move the virtual start here).
func (p *running) advanceStart(ctx context.Context) error {
	p.mu.Lock()
	l := p.rec.Work()
	p.mu.Unlock()
	n := l.AdvanceStart(p.pipe.Needs().LogStart)
	if n == l {
		return nil
	}
	if err := p.mayHide(ctx, l, p.pipe.Snapshot().Tail.VEnd, n.Start); err != nil {
		return err
	}
	return p.put(ctx, func(r *ledger.PartitionState) { epochstate.SetWork(r, n) })
}
