package mirror

import (
	"slices"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/journal"
	"github.com/lockstep-kafka/lockstep/mirror/internal/engine"
	"github.com/lockstep-kafka/lockstep/mirror/internal/zeroloss/reporter"
)

// Transactions is the interface through which the mirrors take part in protecting transactions with zero_loss. With that protection, fronts
// store each transaction's outcome in the zero-loss journal, a topic on the destination. The interface reports whether this protection is
// on. Before a failover, it also closes the journal to new outcomes, so that the outcomes can't change while the failover uses them.
type Transactions = reporter.Transactions

// Protect turns on zero loss. The mirrors then report to the fronts up to which offsets the protected topics would survive the loss of
// their source. Protect must be called before Run.
//
// j is the destination's zero-loss journal, which the Manager doesn't run itself. protects reports whether fronts may be waiting for a
// topic to be copied. Its result may change at any time, and it must not block.
func (m *Manager) Protect(j *journal.Journal, protects func(topic string) bool, txns Transactions) {
	for _, s := range m.mirrors {
		s.safeReporter = reporter.New(reporter.Options{
			Journal: j, Protects: protects, Transactions: txns, Source: s.clients, Discover: s.topics.RequestSync, Logger: s.log,
			Known: func(k partkey.Key) bool { return m.opts.View.Partition(k.Topic, k.Partition) != nil },
		})
		s.engine.Journal = s.safeReporter
		if s.groups != nil {
			s.groups.UseJournal(s.safeReporter)
		}
	}
}

// urgentFunc returns the value for [ownership.MemberOptions].Urgent, which makes the instances take a dead instance's partitions over
// quickly. The value nil turns the quick takeover off.
//
// urgentFunc returns nil if any mirror has SameOffsets. Such a mirror fills partitions, and brokers can't refuse the empty records that a
// former owner still writes. So the takeover must be slow enough for the former owner to have stopped (H28).
func (o Options) urgentFunc() func() bool {
	if !o.Urgent || slices.ContainsFunc(o.Mirrors, func(m MirrorOptions) bool { return m.SameOffsets != nil }) {
		return nil
	}
	return o.View.Fresh
}

// awaitsLeader reports whether fronts are holding acknowledgements back for zero_loss while the copying of a partition is interrupted. The
// cause may be a change of the destination's leader, so the metadata should be polled more often.
func (m *Manager) awaitsLeader() bool {
	return m.opts.Urgent && slices.ContainsFunc(m.mirrors, func(s *runningMirror) bool {
		return slices.ContainsFunc(s.engine.Active(), (*engine.Partition).Stalled)
	})
}
