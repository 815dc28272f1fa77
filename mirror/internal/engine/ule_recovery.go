package engine

import (
	"context"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/destlog"
)

// awaiting is the state ULE_RECOVERY. The log is cut, and nothing is appended until
// every instance has read the cut.
type awaiting struct{ afterCut }

func (p *awaiting) next() job { return p.await }

// await ends ULE_RECOVERY when every instance has read the new generation.
func (p *awaiting) await(ctx context.Context) error {
	if !p.waitFor(ctx, p.instances(), awaitPause) {
		return nil
	}
	return p.mirroring(ctx)
}

// resumption says where the pipeline continues once the state is MIRRORING.
type resumption struct {
	dst conns.Leader
	t   destlog.Tail
	cp  *ledger.Checkpoint
}

// afterCut resumes mirroring after a cut. [aligning] and [awaiting] share it.
type afterCut struct {
	*Partition
	pending *resumption // nil if another owner made the cut, or the ledger has moved on
}

func (p *afterCut) forgetCut() { p.pending = nil }

// mirroring writes MIRRORING and goes on.
func (p *afterCut) mirroring(ctx context.Context) error {
	err := p.put(ctx, func(r *ledger.PartitionState) {
		r.State = epoch.StateMirroring
		r.Error = ""
	})
	if err != nil {
		return err
	}
	p.goOn()
	return nil
}

// goOn resumes at the cut if it is known, and else leaves that to a recovery.
func (p *afterCut) goOn() {
	p.mu.Lock()
	next := p.pending
	p.enter("take-over")
	p.mu.Unlock()
	if next != nil {
		p.resume(next.dst, true, next.t, next.cp)
	}
}
