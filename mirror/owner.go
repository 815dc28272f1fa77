package mirror

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/ownership"
)

// Group is the consumer group that assigns the ledger's partitions to instances.
// An instance mirrors the partitions whose records are in its ledger partitions.
const Group = ownership.Group

// DefaultSessionTimeout is the default of [OwnerOptions].SessionTimeout.
const DefaultSessionTimeout = ownership.DefaultSessionTimeout

// OwnerOptions configures an [Owner]. Only Client is required.
type OwnerOptions struct {
	Client []kgo.Opt // how the destination is reached
	Logger *slog.Logger
	// SessionTimeout is how long the group keeps a silent member. After 0.8
	// of it without a confirmed heartbeat an owner stops by itself (M20).
	SessionTimeout time.Duration
	// InstanceID makes the membership static (KIP-345): a restart within the
	// session timeout gets its partitions back without a rebalance.
	InstanceID string
	// Guest keeps the instance out of the group, so that it owns nothing.
	Guest bool
	// Release is called before ledger partitions go to another instance, and at the end of Run. It must end their
	// mirrored partitions and write the last checkpoints. The group waits for it, and its ctx lasts one session
	// timeout. It is not called for ledger partitions that are already lost.
	Release func(ctx context.Context, partitions []int32)
}

// Owner is an instance's member of [Group]. The result of its method Owned holds
// until Changes fires, and is empty whenever ownership is uncertain.
type Owner struct{ member *ownership.Owner }

// NewOwner returns an Owner. It connects nothing before Run.
func NewOwner(o OwnerOptions) (*Owner, error) { return newOwner(o, nil, nil) }

func newOwner(o OwnerOptions, topic func() string, urgent func() bool) (*Owner, error) {
	member, err := ownership.NewOwner(ownership.OwnerOptions{
		Client: o.Client, Logger: o.Logger, SessionTimeout: o.SessionTimeout, InstanceID: o.InstanceID, Guest: o.Guest, Release: o.Release,
		Topic: topic, Urgent: urgent,
	})
	if err != nil {
		return nil, err
	}
	return &Owner{member}, nil
}

// Owned returns the ledger partitions that this instance owns now, sorted.
func (w *Owner) Owned() []int32 { return w.member.Owned() }

// Changes returns a channel that is closed at the next change of Owned. Call it before Owned, so that no change is
// missed.
func (w *Owner) Changes() <-chan struct{} { return w.member.Changes() }

// Healthy reports whether the group has confirmed this member within 0.8 of the
// session timeout.
func (w *Owner) Healthy() bool { return w.member.Healthy() }

// Deadline returns when ownership ends unless the group confirms this instance again. It is zero before the first
// confirmation.
func (w *Owner) Deadline() time.Time { return w.member.Deadline() }

// Fenced records that a write to ledger partition n was fenced. The partition counts as owned again only when a later
// heartbeat confirms it. In that case the cause was a former owner's last attempt, or a transaction that had timed out.
func (w *Owner) Fenced(n int32) { w.member.Fenced(n) }

// Stay makes Run end without leaving the group, if membership is static. The next Owner with the same InstanceID then
// continues at once.
func (w *Owner) Stay() { w.member.Stay() }

// Run takes part in the group until ctx ends. Then it releases its partitions and leaves. It returns only errors that a
// retry can't mend.
func (w *Owner) Run(ctx context.Context) error { return w.member.Run(ctx) }

// HandsOver reports whether ledger partition n is about to go to another instance.
func (w *Owner) HandsOver(n int32) bool { return w.member.HandsOver(n) }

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
		empty := m.takeFilled(ctx, owns)
		ready := due || m.takes.Running() == 0
		if ready {
			for _, n := range empty {
				m.takes.Begin(ctx, n)
			}
		}
		switch {
		case news && ready:
			news, soon = false, nil
			m.metrics.owned(len(m.owned.List()))
			for _, s := range m.sources {
				s.wake.Wake()
				s.topics.Gained()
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

// takeFilled begins to acquire those of owns that have records or are about to, and returns the others, which can wait.
func (m *Manager) takeFilled(ctx context.Context, owns []int32) (empty []int32) {
	var filled [ledger.Partitions]bool
	missing := slices.DeleteFunc(slices.Clone(owns), m.owned.Has)
	if len(missing) > 0 {
		m.opts.View.Each(func(e *ledger.Partition) { filled[e.LedgerPartition] = true })
		for _, s := range m.sources {
			for name, t := range s.topics.State().Topics {
				for p := range t.Source.Partitions {
					filled[home(name, p, m.opts.View.Partition(name, p))] = true
				}
			}
		}
	}
	for _, n := range missing {
		if filled[n] {
			m.takes.Begin(ctx, n)
		} else {
			empty = append(empty, n)
		}
	}
	return empty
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
