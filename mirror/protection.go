package mirror

import (
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/journal"
	"github.com/lockstep-kafka/lockstep/mirror/internal/safe"
)

// Transactions tells the mirrors whether the journal decides about transactions, and seals it for a failover.
type Transactions = safe.Transactions

// Protect lets the mirrors tell the fronts how far some topics would survive the loss of their source. It must be called before Run.
//
// j is the destination's journal, which somebody else runs. protects reports whether fronts may be waiting for a topic. Its
// answer may change at any time, and it must not block.
func (m *Manager) Protect(j *journal.Journal, protects func(topic string) bool, txns Transactions) {
	for _, s := range m.sources {
		s.safe = safe.New(safe.Options{
			Journal: j, Protects: protects, Transactions: txns, Source: s.client, Look: s.topics.Soon, Logger: s.log,
			Known: func(k partkey.Key) bool { return m.opts.View.Partition(k.Topic, k.Partition) != nil },
		})
		if s.engine.Journal = s.safe; s.groups != nil {
			s.groups.UseOutcomes(s.safe)
		}
	}
}
