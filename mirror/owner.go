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

// Group is the consumer group that assigns the ledger's partitions to instances. An instance mirrors the partitions whose states are stored
// in its ledger partitions.
const Group = ownership.Group

// DefaultSessionTimeout is the default of [OwnerOptions].SessionTimeout.
const DefaultSessionTimeout = ownership.DefaultSessionTimeout

// OwnerOptions configures an [Owner]. Only Client is required.
type OwnerOptions struct {
	Client []kgo.Opt // how the destination is reached
	Logger *slog.Logger
	// SessionTimeout is how long the group keeps a member that sends no heartbeats. An Owner gives up its partitions by itself after 0.8 of
	// this time without a confirmed heartbeat (M20).
	SessionTimeout time.Duration
	// InstanceID makes the membership static (KIP-345). An instance that restarts within the session timeout then gets its partitions back
	// without a rebalance.
	InstanceID string
	// Guest keeps the instance out of the group, so that it owns nothing.
	Guest bool
	// Release is called before ledger partitions go to another instance, and at the end of Run. It must end the mirrored partitions that
	// belong to these ledger partitions, and write their last checkpoints. The rebalance waits for Release, whose ctx lasts one session
	// timeout. Release is not called for ledger partitions that are already lost.
	Release func(ctx context.Context, partitions []int32)
}

// Owner is an instance's member of the consumer group [Group]. That group divides the ledger's partitions among the instances, and so
// divides the work of mirroring. The method Owned returns this instance's share, which is valid until the channel from Changes is closed.
// The share is empty whenever ownership is uncertain.
type Owner struct{ member *ownership.GroupMember }

// NewOwner returns an Owner. It opens no connection before Run is called.
func NewOwner(o OwnerOptions) (*Owner, error) { return newOwner(o, nil, nil) }

func newOwner(o OwnerOptions, topic func() string, urgent func() bool) (*Owner, error) {
	member, err := ownership.NewGroupMember(ownership.MemberOptions{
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

// Healthy reports whether the instances' consumer group has acknowledged a heartbeat of this instance within the last 0.8 session timeouts.
// The margin lets the instance give up its partitions before the group assigns them to another instance.
func (w *Owner) Healthy() bool { return w.member.Healthy() }

// Deadline returns when ownership ends unless the group confirms this instance again. It is zero before the first
// confirmation.
func (w *Owner) Deadline() time.Time { return w.member.Deadline() }

// Fenced tells the Owner that Kafka has fenced a write to ledger partition n. The partition then no longer counts as owned, until a later
// heartbeat confirms that it is still assigned to this instance. Even the rightful owner can be fenced, by a former owner's last attempt to
// write or by a transaction's timeout.
func (w *Owner) Fenced(n int32) { w.member.Fenced(n) }

// Stay makes Run end without leaving the group, if membership is static. The next Owner with the same InstanceID then
// continues at once.
func (w *Owner) Stay() { w.member.Stay() }

// Run keeps this instance in the consumer group [Group] until ctx ends. Then it releases the instance's ledger partitions and leaves the
// group. It returns only errors that a retry can't resolve.
func (w *Owner) Run(ctx context.Context) error { return w.member.Run(ctx) }

// HandsOver reports whether ledger partition n is about to go to another instance.
func (w *Owner) HandsOver(n int32) bool { return w.member.HandsOver(n) }

// acquireBatchWait is how long the sync of topics is delayed while more ledger partitions are still being acquired. One sync then serves
// all of them.
const acquireBatchWait = time.Second

// followAssignment acquires the ledger partitions that the consumer group assigns to this instance, and drops the lost ones.
func (m *Manager) followAssignment(ctx context.Context) error {
	defer m.acquirer.Close()
	ownedChanged, due := true, false
	var soon <-chan time.Time
	for {
		changed := m.owner.Changes()
		// A ledger partition is lost if it is no longer assigned to this instance, or if Kafka has fenced a write to it. All lost ones are
		// dropped before any is acquired. The reason is that a fenced one may be acquired again only after the mirroring that depends on it
		// has stopped.
		owns := m.owner.Owned()
		m.acquirer.Cancel(func(n int32) bool { return !slices.Contains(owns, n) })
		if lost := m.owned.Lost(owns); len(lost) > 0 {
			m.dropLost(ctx, lost)
			ownedChanged = true
			continue // the assignment may have changed meanwhile
		}
		empty := m.acquireNonEmpty(ctx, owns)
		ready := due || m.acquirer.Running() == 0
		if ready {
			for _, n := range empty {
				m.acquirer.Begin(ctx, n)
			}
		}
		switch {
		case ownedChanged && ready:
			ownedChanged, soon = false, nil
			m.metrics.setOwned(len(m.owned.List()))
			for _, s := range m.mirrors {
				s.wake.Wake()
				s.topics.OwnershipGained()
			}
		case ownedChanged && soon == nil:
			soon = time.After(acquireBatchWait)
		}
		due = false
		select {
		case <-changed:
			ownedChanged = true
		case <-m.acquirer.Acquired:
			ownedChanged = true
		case <-soon:
			soon, due = nil, true
		case <-ctx.Done():
			return nil
		}
	}
}

// acquireNonEmpty begins to make this instance the writer of the given ledger partitions. It handles only those that store the state of a
// mirrored partition, or soon will. It returns the remaining, empty ones, which can be acquired later.
func (m *Manager) acquireNonEmpty(ctx context.Context, owns []int32) (empty []int32) {
	var used [ledger.Partitions]bool
	missing := slices.DeleteFunc(slices.Clone(owns), m.owned.Has)
	if len(missing) > 0 {
		m.opts.View.Each(func(e *ledger.Partition) { used[e.LedgerPartition] = true })
		for _, s := range m.mirrors {
			for name, t := range s.topics.State().Topics {
				for p := range t.Source.Partitions {
					used[ledgerPartitionOf(name, p, m.opts.View.Partition(name, p))] = true
				}
			}
		}
	}
	for _, n := range missing {
		if used[n] {
			m.acquirer.Begin(ctx, n)
		} else {
			empty = append(empty, n)
		}
	}
	return empty
}

// dropLost is called with ledger partitions that this instance no longer owns. It stops mirroring every partition whose state is stored in
// one of them. It writes nothing to the ledger.
func (m *Manager) dropLost(ctx context.Context, lps map[int32]bool) {
	m.owned.Forget(lps)
	var wg sync.WaitGroup
	for _, e := range m.engines() {
		wg.Go(func() { m.endPartitions(ctx, e, lps) })
	}
	wg.Wait()
	m.owned.MarkEnded(lps)
}

// release is called before ledger partitions go to another instance. It stops mirroring every partition whose state is stored in one of
// them, and writes the last mirroring positions to the ledger.
func (m *Manager) release(ctx context.Context, lps []int32) {
	set := map[int32]bool{}
	for _, n := range lps {
		set[n] = true
	}
	m.acquirer.Cancel(func(n int32) bool { return set[n] })
	var wg sync.WaitGroup
	for _, e := range m.engines() {
		wg.Go(func() { m.endPartitions(ctx, e, set) })
	}
	wg.Wait()
	m.owned.Forget(set)
	m.owned.MarkEnded(set)
	for _, n := range lps {
		_ = m.opts.Writer.Release(ctx, n)
	}
}

// onFenced is called when another instance has written a mirrored partition's state. It drops the ledger partition that holds that state.
// The consumer group then decides which instance owns that ledger partition.
func (m *Manager) onFenced(topic string, partition int32) {
	m.owned.Fence(ledger.PartitionOf(topic, partition))
}
