package engine

import (
	"context"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// pausing is the state PAUSING. It ends when no write is in flight.
type pausing struct {
	*Partition
	since time.Time
}

func (p *pausing) next() job { return p.step }

// step waits for the write in flight, and then writes PAUSED.
func (p *pausing) step(ctx context.Context) error {
	if !p.quiet(ctx, p.since) {
		return nil
	}
	if err := p.put(ctx, func(r *ledger.PartitionState) { r.State = epoch.StatePaused }); err != nil {
		return err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.slog.Info("state", "from", epoch.StatePausing, "to", epoch.StatePaused)
	p.enter("")
	return nil
}

// quiet reports whether no write is in flight, and pauses briefly if one is. After quietTime it gives the write up, and
// the outcome counts as unknown.
func (p *Partition) quiet(ctx context.Context, since time.Time) bool {
	busy := p.pipe.Snapshot().InFlight
	if busy && time.Since(since) >= quietTime {
		p.slog.Warn("gave up waiting for a write in flight; its outcome is unknown")
		p.pipe.Abandon()
		busy = false
	}
	if busy {
		p.rest(ctx, 20*time.Millisecond)
	}
	return !busy
}

// quietTime is how long a stop or a pause waits for a write in flight.
const quietTime = 5 * time.Second
