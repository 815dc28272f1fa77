package engine

import (
	"context"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// pausing is the partition state PAUSING. The partition waits for its last write to the destination to end, and then becomes PAUSED.
type pausing struct {
	*Partition
	since time.Time
}

func (p *pausing) next() job { return p.step }

// step waits until no Produce request is in flight, and then stores the state PAUSED in the ledger.
func (p *pausing) step(ctx context.Context) error {
	if !p.awaitInFlight(ctx, p.since) {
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

// awaitInFlight returns true if no write is in flight. Otherwise it pauses briefly and returns false. The wait began at the time since.
// Once the wait has lasted inFlightTimeout, awaitInFlight abandons the write and returns true. The write's outcome then counts as unknown.
func (p *Partition) awaitInFlight(ctx context.Context, since time.Time) bool {
	busy := p.pipe.Snapshot().InFlight
	if busy && time.Since(since) >= inFlightTimeout {
		p.slog.Warn("gave up waiting for a write in flight; its outcome is unknown")
		p.pipe.Abandon()
		busy = false
	}
	if busy {
		p.sleep(ctx, 20*time.Millisecond)
	}
	return !busy
}

// inFlightTimeout is how long a failover or a pause waits for a write in flight.
const inFlightTimeout = 5 * time.Second
