package engine

import (
	"context"
	"errors"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
)

// failed is the partition state FAILED, in which mirroring is halted because of an error. After a backoff, the partition retries its
// previous state, for as long as it takes. Only if retrying can't help does the partition wait for `lockstep recover`.
type failed struct {
	*Partition
	retryAt time.Time // zero until the backoff has begun
	since   time.Time
}

// failoverBackoff returns how much longer a failover that has hit an error must wait before it retries. A failover retries without limit,
// because clients are waiting for it. Without a backoff, the retries would flood the ledger, which other partitions need for their own
// failovers. The caller holds mu.
func (p *Partition) failoverBackoff() time.Duration {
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
		return p.storeFailed
	case p.rec.Retries >= 0:
		return p.retry // The quick retries are used up.
	}
	return nil
}

// enterFailed puts the partition into the state FAILED, and writes that state to the ledger.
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
	if bytes := p.pipe.Snapshot().Bytes; bytes > p.bytesAtFailure { // the last try has copied some records
		retries = 1
		p.externalFailures = 0
		p.bytesAtFailure = bytes
	}
	switch {
	case f.Permanent:
		retries = -1
	case f.IsExternal():
		// A missing ACL or an unreachable broker can take any amount of time to fix, and mirroring should resume soon afterwards. So such
		// tries don't use up the quick retries, and only the backoff grows.
		p.externalFailures = min(p.externalFailures+1, 30)
		retries = min(retries, p.eng.Tuning.RetryAttempts-1)
	default:
		p.externalFailures = 0
	}
	prev := p.rec.State
	if prev == epoch.StateFailed {
		prev = p.rec.Previous
	}
	p.mu.Unlock()
	text := f.Error()
	if p.eng.HidesDeleted && p.causedByDeletion(ctx, f) {
		// That is ordinary, and needs no operator. If it is not, the sync of the topics warns of it.
		p.slog.Info("mirroring ends, because the topic was deleted", "reason", f.Kind)
		text = ledger.DeletionFollowed(text)
	} else {
		p.met.countFailure(f.Kind)
		p.slog.Error("FAILED", "reason", f.Kind, "err", f.Cause, "retries", retries)
	}
	err = p.putOnLatest(ctx, func(r *ledger.PartitionState) {
		r.State = epoch.StateFailed
		r.Previous = prev
		r.Error = text
		r.Retries = retries
	})
	if err != nil && !errors.Is(err, ledger.ErrFenced) && ctx.Err() == nil {
		// The partition is FAILED in memory only. An instance that takes the partition over would hit the same error itself.
		p.slog.Warn("FAILED could not be written to the ledger", "err", err)
		p.mu.Lock()
		r := p.rec.Next()
		r.StateEpoch--
		r.Retries = retries
		p.setLedgerState(r)
		p.mu.Unlock()
		return nil
	}
	return err
}

// causedByDeletion reports whether f has come about because the source has deleted the partition's topic. A deletion can make any step
// fail, in any way, before the sync of the topics has noticed it. So the source is asked before an error calls for an operator.
func (p *Partition) causedByDeletion(ctx context.Context, f *fault.Error) bool {
	switch {
	case f.Kind == fault.Deleted, f.Kind == fault.Recreated, deletenote.IsHidden(p.eng.store, p.topic):
		return true
	case f.IsExternal():
		return false // A cluster is unreachable or refuses Lockstep, so a further request would only take time.
	}
	return p.sourceLacksTopic(ctx)
}

// sourceLacksTopic asks the source whether it has deleted the topic that the partition is a copy of.
func (p *Partition) sourceLacksTopic(ctx context.Context) bool {
	if p.eng.SourceLacks == nil {
		return false
	}
	p.mu.Lock()
	id := p.rec.SourceTopicID
	p.mu.Unlock()
	return p.eng.SourceLacks(ctx, p.topic, id)
}

// storeFailed writes FAILED to the ledger, if enterFailed could not do so and no retry will follow soon. Otherwise other instances would not
// show the failure, and `lockstep recover` would find nothing to recover.
func (p *failed) storeFailed(ctx context.Context) error {
	p.mu.Lock()
	text := p.pipe.Snapshot().Error
	retries := p.rec.Retries
	p.mu.Unlock()
	return p.putOnLatest(ctx, func(r *ledger.PartitionState) {
		if r.State != epoch.StateFailed {
			r.State, r.Previous = epoch.StateFailed, r.State
		}
		r.Error = text
		r.Retries = retries
	})
}

// slowRetryPause is the pause between two tries once the quick retries are used up. It is long, because each try of a batch that the
// destination refuses writes to the ledger.
const slowRetryPause = time.Hour

// retryPause returns how long a FAILED partition waits before its next try. The caller holds mu.
func (p *failed) retryPause() time.Duration {
	tuning := p.eng.Tuning
	if p.rec.Retries >= tuning.RetryAttempts {
		return max(slowRetryPause, tuning.RetryMax)
	}
	return fault.Pause(max(p.rec.Retries, p.externalFailures, 1)-1, tuning.RetryMin, tuning.RetryMax)
}

// retry waits for the backoff of a FAILED partition, and then returns the partition to the state in which it failed. It never returns to an
// earlier state, because a second LOG_ALIGNMENT could truncate mirrored records (F13).
func (p *failed) retry(ctx context.Context) error {
	p.mu.Lock()
	prev := p.rec.Previous
	written := p.rec.State == epoch.StateFailed
	if !written { // FAILED was never written, so the ledger still has the previous state
		prev = p.rec.State
	}
	if p.retryAt.IsZero() {
		p.retryAt = time.Now().Add(p.retryPause())
	}
	wait := time.Until(p.retryAt)
	p.mu.Unlock()
	if wait > 0 { // a command ends the wait early
		p.sleep(ctx, wait)
		return ctx.Err()
	}
	switch prev {
	case epoch.StateEpochFencing, epoch.StateULERecovery, epoch.StateMirroring:
		// Nothing is written to the ledger yet. The partition first reads the end of its log again, and replaces FAILED in the ledger when
		// that has succeeded.
		p.mu.Lock()
		defer p.mu.Unlock()
		if p.unselected {
			r := *p.rec // a copy, because p.rec is shared with the instance's copy of the ledger
			r.Retries = -1
			p.setLedgerState(&r)
			return nil
		}
		p.become(&recovering{Partition: p.Partition, request: &recoveryRequest{why: "retry"}})
		// The pipeline isn't running. Halt is called only for its side effect: newer errors can again replace the reason for FAILED in the
		// partition's status.
		p.pipe.Halt()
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
