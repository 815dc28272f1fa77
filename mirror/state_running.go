package mirror

import (
	"context"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// running is the state in which fetchers and writers drive the pipeline. The
// partition's goroutine does what they can't wait for: ledger writes, and questions
// to the source (state_running_truncation.go). Any doubt leads to [recovering].
type running struct{ *Partition }

// next returns the most urgent job of a running partition, or nil. mu is held.
func (p *running) next() job {
	switch {
	case p.suspect != nil:
		return p.inspect
	case p.rec.State == epoch.StateEpochFencing: // assign has written the raised epoch, but its second write failed
		return func(ctx context.Context) error {
			return p.put(ctx, func(r *ledger.Record) { r.State = epoch.StateMirroring })
		}
	case p.shadowing() && !p.prepared():
		return p.prepare
	case p.holdDue():
		return p.holdCleaner
	case p.switchDue() && p.inflight == nil:
		return p.switchOver
	case p.todo.ask != nil && len(p.queue) == 0 && p.inflight == nil:
		return p.askSource
	case p.assignDue():
		return p.assign
	case p.todo.bump:
		return p.raise
	case p.todo.advance >= 0:
		return p.advanceStart
	case p.releasable():
		return p.releaseCleaner
	case p.unexamined != nil:
		return p.examine
	}
	return nil
}

// assign adds the epoch of the queue's head to the chain, before any batch of that epoch is appended. The same write
// keeps the epoch shown to clients at or above it.
func (p *running) assign(ctx context.Context) error {
	p.mu.Lock()
	if !is[running](p.state) || !p.assignDue() {
		p.mu.Unlock()
		return nil
	}
	if p.compacted && p.tail.VEnd < p.awaits {
		// The dead batches that await their copies are from an epoch that the source has since lost. That also holds
		// where the source now has only a transaction marker.
		p.slog.Warn("on this compacted topic dead batches hold records that the source has lost, and compaction would keep them instead of mirrored ones", "from", p.tail.VEnd, "to", p.awaits)
		p.doubt("dead_behind", regen{force: true, rebuild: &rebuild{}})
		p.mu.Unlock()
		return nil
	}
	it, l, sle := p.queue[0], p.log, max(p.src.Epoch, p.queue[0].epoch)
	pe := max(p.dst.Epoch, l.Open().PEpoch)
	p.mu.Unlock()
	l = l.WithEpoch(it.epoch, it.base)
	state := epoch.StateMirroring
	if it.epoch > l.Shown(pe) {
		// No batch of this epoch is appended before the raise is in the ledger.
		p.slog.Info("state", "to", epoch.StateEpochFencing, "epoch", it.epoch, "shown", l.Shown(pe))
		state = epoch.StateEpochFencing
	}
	l = p.raised(l, sle, pe)
	err := p.put(ctx, func(r *ledger.Record) { setWork(r, l); r.State = state })
	if err == nil && state != epoch.StateMirroring {
		err = p.put(ctx, func(r *ledger.Record) { r.State = epoch.StateMirroring })
	}
	if err != nil {
		return err
	}
	p.mu.Lock()
	p.advance()
	p.mu.Unlock()
	p.kick()
	return nil
}

// raised is l with a bump such that the epoch shown stays above the source's
// leader epoch sle.
func (p *Partition) raised(l *epoch.Log, sle, pe int32) *epoch.Log {
	if !p.near(sle, l, pe) {
		return l
	}
	n := *l
	n.Bump = max(l.Bump, sle+p.eng.Tuning.FencingStep-pe)
	return &n
}

// raise raises the shown epoch for a source epoch that no batch carries yet.
func (p *running) raise(ctx context.Context) error {
	p.mu.Lock()
	l, sle, pe := p.log, p.src.Epoch, max(p.dst.Epoch, p.log.Open().PEpoch)
	p.todo.bump = false
	p.mu.Unlock()
	n := p.raised(l, sle, pe)
	if n == l {
		return nil
	}
	err := p.put(ctx, func(r *ledger.Record) { setWork(r, n) })
	if err != nil {
		p.mu.Lock()
		p.todo.bump = true
		p.mu.Unlock()
	}
	return err
}

// advanceStart takes the source's log start into the ledger (retention and
// DeleteRecords there move the virtual start here).
func (p *running) advanceStart(ctx context.Context) error {
	p.mu.Lock()
	l, to := p.log, min(p.todo.advance, p.tail.Position)
	p.todo.advance = -1
	p.mu.Unlock()
	n := l.AdvanceStart(to)
	if n == l {
		return nil
	}
	err := p.put(ctx, func(r *ledger.Record) { setWork(r, n) })
	if err != nil {
		p.mu.Lock()
		p.todo.advance = max(p.todo.advance, to)
		p.mu.Unlock()
	}
	return err
}
