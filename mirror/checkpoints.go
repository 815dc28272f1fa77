package mirror

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// checkpointEvery keeps checkpoints younger than 10 s. Only they tell the position once retention has emptied a log (M22).
const checkpointEvery = 5 * time.Second

// checkpointGap lies between the checkpoints of two ledger partitions. Each takes a transaction of its own, and all at once would
// keep the destination's brokers busy for long enough to delay the records behind them.
const checkpointGap = time.Second / ledger.Partitions

func (m *Manager) checkpoints(ctx context.Context) error {
	tick := time.NewTicker(checkpointEvery)
	defer tick.Stop()
	defer m.saves.wg.Wait()
	var due []int32 // the ledger partitions that are left in this round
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
			for _, s := range m.sources {
				m.save(ctx, s, s.engine.CheckpointsIn(due[0]))
			}
			due = due[1:]
			gap = time.After(checkpointGap)
		}
	}
}

func (m *Manager) checkpointsDue() (due []int32) {
	for _, s := range m.sources {
		due = append(due, s.engine.CheckpointsDue()...)
	}
	slices.Sort(due)
	return slices.Compact(due)
}

// checkpoint starts to write all of a mirror's changed checkpoints at once.
func (m *Manager) checkpoint(ctx context.Context, s *source) { m.save(ctx, s, s.engine.Checkpoints()) }

// save starts to write a mirror's changed checkpoints, and doesn't wait for the writes.
func (m *Manager) save(ctx context.Context, s *source, changed []ledger.Checkpoint) {
	by := map[int32][]ledger.Checkpoint{}
	for _, cp := range changed {
		n := ledger.PartitionOf(cp.Topic, cp.Partition)
		by[n] = append(by[n], cp)
	}
	for n, cps := range by {
		begun := m.saves.begin(saveKey{s.o.Name, n}, func() {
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

// saves tracks the checkpoint writes under way. Each ledger partition has its own, so that a hanging broker delays no
// other.
type saves struct {
	wg  sync.WaitGroup
	mu  sync.Mutex
	now map[saveKey]bool
}

type saveKey struct {
	mirror string
	n      int32 // ledger partition
}

// begin runs f on a new goroutine. It returns false instead if the previous write for k is still running.
func (x *saves) begin(k saveKey, f func()) bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.now[k] {
		return false
	}
	if x.now == nil {
		x.now = map[saveKey]bool{}
	}
	x.now[k] = true
	x.wg.Go(func() {
		f()
		x.mu.Lock()
		defer x.mu.Unlock()
		delete(x.now, k)
	})
	return true
}
