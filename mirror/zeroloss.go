package mirror

import (
	"slices"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/journal"
	"github.com/lockstep-kafka/lockstep/mirror/internal/engine"
	"github.com/lockstep-kafka/lockstep/mirror/internal/zeroloss/reporter"
)

// Transactions tells the mirrors whether the journal decides about transactions, and seals it for a failover.
type Transactions = reporter.Transactions

// Protect lets the mirrors tell the fronts how far some topics would survive the loss of their source. It must be called before Run.
//
// j is the destination's journal, which somebody else runs. protects reports whether fronts may be waiting for a topic. Its
// answer may change at any time, and it must not block.
func (m *Manager) Protect(j *journal.Journal, protects func(topic string) bool, txns Transactions) {
	for _, s := range m.sources {
		s.safe = reporter.New(reporter.Options{
			Journal: j, Protects: protects, Transactions: txns, Source: s.clients, Look: s.topics.Soon, Logger: s.log,
			Known: func(k partkey.Key) bool { return m.opts.View.Partition(k.Topic, k.Partition) != nil },
		})
		s.engine.Journal = s.safe
		if s.groups != nil {
			s.groups.UseOutcomes(s.safe)
		}
	}
}

// urgent returns [ownership.OwnerOptions].Urgent. A fill counts on a take-over that lasts longer than an eviction (H28).
func (o Options) urgent() func() bool {
	if !o.Urgent || slices.ContainsFunc(o.Mirrors, func(m MirrorOptions) bool { return m.SameOffsets != nil }) {
		return nil
	}
	return o.View.Fresh
}

// awaitsLeader reports whether clients wait for a partition that may need a new leader on the destination.
func (m *Manager) awaitsLeader() bool {
	return m.opts.Urgent && slices.ContainsFunc(m.sources, func(s *source) bool {
		return slices.ContainsFunc(s.engine.Active(), (*engine.Partition).Stalled)
	})
}
