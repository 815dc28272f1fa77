package engine

import (
	"context"
	"errors"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
)

// failed is the state FAILED. After a pause the partition returns to its previous state. If trying again can't help, it
// waits for the command recover.
type failed struct {
	*Partition
	retryAt time.Time // zero until the pause has begun
	since   time.Time
}

// stopPause returns how long a stop that has failed waits for its next try. It never runs out of tries, because clients
// wait for it. Without a pause, it would fill the ledger, which the other partitions need for their stops. mu is held.
func (p *Partition) stopPause() time.Duration {
	if s, ok := p.state.(*failed); ok && p.rec.State == epoch.StateFailed && p.rec.Previous == epoch.StateStopping {
		return time.Until(s.since.Add(min(5*p.eng.Tuning.RetryMin, time.Second)))
	}
	return 0
}

func (p *failed) next() job {
	switch {
	case p.rec.Retries >= 0 && p.rec.Retries < p.eng.Tuning.RetryAttempts:
		return p.retry
	case p.rec.State != epoch.StateFailed:
		return p.tellFailed
	}
	return nil
}

// enterFailed makes the partition FAILED, in the ledger too.
func (p *Partition) enterFailed(ctx context.Context) error {
	p.mu.Lock()
	p.pipe.Abandon()
	err := p.pipe.Needs().Err
	var f *fault.Error
	if !errors.As(err, &f) {
		f = fault.Of(fault.Source, err)
	}
	p.become(&failed{Partition: p, since: time.Now()})
	p.waiting = nil
	p.pipe.Fail(nil)
	p.pipe.SetError(f.Error(), true) // the reason for FAILED is more useful than any later error
	retries := p.rec.Retries + 1
	if bytes := p.pipe.Snapshot().Bytes; bytes > p.appended { // the last try got somewhere
		retries = 1
		p.outside = 0
		p.appended = bytes
	}
	switch {
	case f.Permanent:
		retries = -1
	case f.Outside():
		// A missing right or an unreachable broker may take any time to mend. The partition therefore never runs out of
		// tries, and only its pauses grow.
		p.outside = min(p.outside+1, 30)
		retries = min(retries, p.eng.Tuning.RetryAttempts-1)
	default:
		p.outside = 0
	}
	prev := p.rec.State
	if prev == epoch.StateFailed {
		prev = p.rec.Previous
	}
	p.mu.Unlock()
	p.met.failures(f.Kind)
	p.slog.Error("FAILED", "reason", f.Kind, "err", f.Cause, "retries", retries)
	err = p.putAnyway(ctx, func(r *ledger.PartitionState) {
		r.State = epoch.StateFailed
		r.Previous = prev
		r.Error = f.Error()
		r.Retries = retries
	})
	if err != nil && !errors.Is(err, ledger.ErrFenced) && ctx.Err() == nil {
		// The partition is FAILED in memory only. A new owner would meet the error itself.
		p.slog.Warn("FAILED could not be written to the ledger", "err", err)
		p.mu.Lock()
		r := p.rec.Next()
		r.StateEpoch--
		r.Retries = retries
		p.setRecord(r)
		p.mu.Unlock()
		return nil
	}
	return err
}

// tellFailed writes FAILED if enterFailed could not and no retry is coming. Otherwise other instances would not show
// the failure, and `lockstep recover` would find nothing to recover.
func (p *failed) tellFailed(ctx context.Context) error {
	p.mu.Lock()
	text := p.pipe.Snapshot().Error
	retries := p.rec.Retries
	p.mu.Unlock()
	return p.putAnyway(ctx, func(r *ledger.PartitionState) {
		if r.State != epoch.StateFailed {
			r.State, r.Previous = epoch.StateFailed, r.State
		}
		r.Error = text
		r.Retries = retries
	})
}

// retry waits for the next try of a FAILED partition and takes it back to where it was. It never goes back further,
// because a second alignment could cut mirrored records (F13).
func (p *failed) retry(ctx context.Context) error {
	p.mu.Lock()
	n := max(p.rec.Retries, p.outside, 1)
	prev := p.rec.Previous
	written := p.rec.State == epoch.StateFailed
	if !written { // FAILED was never written, so the ledger still has the previous state
		prev = p.rec.State
	}
	if p.retryAt.IsZero() {
		p.retryAt = time.Now().Add(fault.Pause(n-1, p.eng.Tuning.RetryMin, p.eng.Tuning.RetryMax))
	}
	wait := time.Until(p.retryAt)
	p.mu.Unlock()
	if wait > 0 { // a command ends the wait early
		p.rest(ctx, wait)
		return ctx.Err()
	}
	switch prev {
	case epoch.StateEpochFencing, epoch.StateULERecovery, epoch.StateMirroring:
		// The recovery's own ledger write restores the state.
		p.mu.Lock()
		defer p.mu.Unlock()
		if p.idleOnly {
			r := *p.rec // a copy, because the ledger's view shares the record
			r.Retries = -1
			p.setRecord(&r)
			return nil
		}
		p.become(&recovering{Partition: p.Partition, regen: &regen{why: "retry"}})
		p.pipe.Halt() // lets the status show newer errors again
		return nil
	}
	if written {
		if err := p.put(ctx, func(r *ledger.PartitionState) { r.State = r.Previous }); err != nil {
			return err
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.enter("retry")
	return nil
}
