package mirror

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// checkpointEvery is how often each partition's mirroring position is stored in the ledger as a checkpoint. If retention empties a copy,
// mirroring can resume only from its checkpoint (M22). So a checkpoint must be recent, and the limit for its age is 10 s.
const checkpointEvery = 5 * time.Second

// checkpointGap is the pause between writing the checkpoints of one ledger partition and of the next. Each write is a separate transaction.
// All of them at once would keep the destination's brokers busy for long enough to delay mirrored records.
const checkpointGap = time.Second / ledger.Partitions

func (m *Manager) runCheckpoints(ctx context.Context) error {
	tick := time.NewTicker(checkpointEvery)
	defer tick.Stop()
	defer m.checkpointWrites.wg.Wait()
	var due []int32 // the ledger partitions whose checkpoints have not been written since the last tick
	var gap <-chan time.Time
	var changed <-chan struct{}
	var again <-chan time.Time
	siblings := func() {
		changed = m.opts.View.SwitchChanged()
		again = m.serveSiblings(ctx)
	}
	for siblings(); ; {
		select {
		case <-again:
			siblings()
			continue
		case <-changed:
			siblings()
			continue
		case <-tick.C:
			siblings()
			due = m.checkpointsDue()
			if pool := m.opts.Destination.Dialer.Pool; pool != nil { // all engines share the pool
				pool.Age()
			}
		case <-gap:
		case <-ctx.Done():
			return nil
		}
		if len(due) > 0 {
			for _, s := range m.mirrors {
				m.saveCheckpoints(ctx, s, s.engine.CheckpointsIn(due[0]))
			}
			due = due[1:]
			gap = time.After(checkpointGap)
		}
	}
}

func (m *Manager) checkpointsDue() (due []int32) {
	for _, s := range m.mirrors {
		due = append(due, s.engine.CheckpointsDue()...)
	}
	slices.Sort(due)
	return slices.Compact(due)
}

// saveAllCheckpoints begins to write to the ledger all of a mirror's checkpoints (mirroring positions) that have changed. It doesn't pause
// between ledger partitions.
func (m *Manager) saveAllCheckpoints(ctx context.Context, s *runningMirror) {
	m.saveCheckpoints(ctx, s, s.engine.Checkpoints())
}

// saveCheckpoints begins to write the given checkpoints of a mirror to the ledger, and doesn't wait for the writes.
func (m *Manager) saveCheckpoints(ctx context.Context, s *runningMirror, changed []ledger.Checkpoint) {
	by := map[int32][]ledger.Checkpoint{}
	for _, cp := range changed {
		n := ledger.PartitionOf(cp.Topic, cp.Partition)
		by[n] = append(by[n], cp)
	}
	for n, cps := range by {
		begun := m.checkpointWrites.begin(checkpointKey{s.o.Name, n}, func() {
			if err := m.owned.Checkpoint(ctx, cps); err != nil && ctx.Err() == nil {
				s.engine.MarkUnsaved(cps)
				m.log.Warn("checkpoints not written", "mirror", s.o.Name, "err", err)
			}
		})
		if !begun {
			s.engine.MarkUnsaved(cps)
		}
	}
}

// checkpointWrites tracks the running goroutines that store partitions' mirroring positions (checkpoints) in the ledger. It allows one
// write at a time for each mirror and ledger partition. So a broker that hangs doesn't delay the writes to other ledger partitions.
type checkpointWrites struct {
	wg      sync.WaitGroup
	mu      sync.Mutex
	running map[checkpointKey]bool
}

// checkpointKey is a mirror's name together with a partition of the ledger. It is a map key that ensures that only one write of the
// mirror's copy progress (checkpoints) to that ledger partition is in flight at a time.
type checkpointKey struct {
	mirror          string
	ledgerPartition int32
}

// begin runs f on a new goroutine. It returns false instead if the previous write for k is still running.
func (x *checkpointWrites) begin(k checkpointKey, f func()) bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.running[k] {
		return false
	}
	if x.running == nil {
		x.running = map[checkpointKey]bool{}
	}
	x.running[k] = true
	x.wg.Go(func() {
		f()
		x.mu.Lock()
		defer x.mu.Unlock()
		delete(x.running, k)
	})
	return true
}
