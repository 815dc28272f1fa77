package engine

import (
	"context"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/destlog"
)

// uleRecovery is the partition state ULE_RECOVERY. The copy has been truncated after an unclean leader election on the source. Nothing is
// appended until every instance has read the truncation from the ledger.
type uleRecovery struct{ afterTruncation }

func (p *uleRecovery) next() job { return p.step }

// step ends ULE_RECOVERY once every instance has read the truncation from the ledger.
func (p *uleRecovery) step(ctx context.Context) error {
	if !p.waitFor(ctx, p.laggingInstances(), awaitPause) {
		return nil
	}
	return p.enterMirroring(ctx)
}

// resumePoint says where mirroring resumes after the destination's log has been truncated, so that the log need not be read again. It
// includes the destination's leader, because the point is valid only until that leader changes.
type resumePoint struct {
	dst conns.Leader
	t   destlog.Tail
	cp  *ledger.Checkpoint
}

// afterTruncation is the part that the two partition states LOG_ALIGNMENT ([aligning]) and ULE_RECOVERY ([uleRecovery]) share. It remembers
// where the destination's log was truncated, and resumes mirroring at that offset.
type afterTruncation struct {
	*Partition
	pending *resumePoint // nil if another instance truncated the log, or the ledger entry has changed since
}

func (p *afterTruncation) forgetResumePoint() { p.pending = nil }

// enterMirroring writes the state MIRRORING to the ledger, and resumes copying.
func (p *afterTruncation) enterMirroring(ctx context.Context) error {
	err := p.put(ctx, func(r *ledger.PartitionState) {
		r.State = epoch.StateMirroring
		r.Error = ""
	})
	if err != nil {
		return err
	}
	p.resumeOrRecover()
	return nil
}

// resumeOrRecover resumes mirroring after the destination's log has been truncated. If this instance knows where the log now ends, copying
// starts there at once. Otherwise the partition first reads the log to find its end.
func (p *afterTruncation) resumeOrRecover() {
	p.mu.Lock()
	next := p.pending
	p.enter("take-over")
	p.mu.Unlock()
	if next != nil {
		p.resume(next.dst, true, next.t, next.cp)
	}
}
