package mirror

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/ownership"
)

// Group is the consumer group that assigns the ledger's partitions to instances.
// An instance mirrors the partitions whose records are in its ledger partitions.
const Group = ownership.Group

// DefaultSessionTimeout is the default of [OwnerOptions].SessionTimeout.
const DefaultSessionTimeout = ownership.DefaultSessionTimeout

// OwnerOptions configures an [Owner]. Only Client is required.
type OwnerOptions = ownership.OwnerOptions

// Owner is an instance's member of [Group]. The result of its method Owned holds
// until Changes fires, and is empty whenever ownership is uncertain.
type Owner = ownership.Owner

// NewOwner returns an Owner. It connects nothing before Run.
func NewOwner(o OwnerOptions) (*Owner, error) { return ownership.NewOwner(o) }

// takenTogether is how long acquired ledger partitions wait for the remaining ones, so that one topic sync serves them
// all.
const takenTogether = time.Second

// follow takes ledger partitions that the group gives to this instance.
func (m *Manager) follow(ctx context.Context) error {
	defer m.takes.Close()
	news, due := true, false
	var soon <-chan time.Time
	for {
		changed := m.owner.Changes()
		// Lost ledger partitions are dropped together, before any new one is taken. A fenced one can be taken again
		// only after its mirrored partitions have ended.
		owns := m.owner.Owned()
		m.takes.End(func(n int32) bool { return !slices.Contains(owns, n) })
		if lost := m.owned.Left(owns); len(lost) > 0 {
			m.lose(ctx, lost)
			news = true
			continue // the assignment may have changed meanwhile
		}
		for _, n := range owns {
			if !m.owned.Has(n) {
				m.takes.Begin(ctx, n)
			}
		}
		switch {
		case news && (due || m.takes.Running() == 0):
			news, soon = false, nil
			m.metrics.owned(len(m.owned.List()))
			for _, s := range m.sources {
				s.wake.wake()
				s.gained.wake()
			}
		case news && soon == nil:
			soon = time.After(takenTogether)
		}
		due = false
		select {
		case <-changed:
			news = true
		case <-m.takes.Acquired:
			news = true
		case <-soon:
			soon, due = nil, true
		case <-ctx.Done():
			return nil
		}
	}
}

// lose ends the partitions of lost ledger partitions, and writes nothing to the ledger.
func (m *Manager) lose(ctx context.Context, lps map[int32]bool) {
	m.owned.Forget(lps)
	var wg sync.WaitGroup
	for _, e := range m.engines() {
		wg.Go(func() { m.stopAll(ctx, e, lps) })
	}
	wg.Wait()
	m.owned.Stopped(lps)
}

// release is called before ledger partitions go to another instance: it stops
// their partitions and writes their last checkpoints.
func (m *Manager) release(ctx context.Context, lps []int32) {
	set := map[int32]bool{}
	for _, n := range lps {
		set[n] = true
	}
	m.takes.End(func(n int32) bool { return set[n] })
	var wg sync.WaitGroup
	for _, e := range m.engines() {
		wg.Go(func() { m.stopAll(ctx, e, set) })
	}
	wg.Wait()
	m.owned.Forget(set)
	m.owned.Stopped(set)
	for _, n := range lps {
		_ = m.opts.Writer.Release(ctx, n)
	}
}

// fenced drops the ledger partition of a partition that another instance has written. The group then decides who owns
// it.
func (m *Manager) fenced(topic string, partition int32) {
	m.owned.Fence(ledger.PartitionOf(topic, partition))
}
