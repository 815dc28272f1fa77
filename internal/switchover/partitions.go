package switchover

import (
	"iter"
	"maps"
	"slices"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// Partitions returns a mirror's partitions in no order, without those of a drill.
func (s *Half) Partitions(mirror string) []*ledger.Partition {
	return s.PartitionsOf(mirror, maps.Keys(s.View.Topics()))
}

// PartitionsOf is Partitions for some topics.
func (s *Half) PartitionsOf(mirror string, topics iter.Seq[string]) (out []*ledger.Partition) {
	for topic := range topics {
		if ledger.IsDrillTopic(topic) {
			continue
		}
		s.View.EachOf(topic, func(p *ledger.Partition) {
			if p.Record != nil && p.Record.Mirror == mirror {
				out = append(out, p)
			}
		})
	}
	return out
}

// Concerns returns a function that reports whether a switch moves a topic: the mirror selects it, still mirrors it,
// or has moved it before.
func (s *Half) Concerns(m *Mirror) func(topic string, internal bool) bool {
	return func(topic string, internal bool) bool {
		if !internal && m.Topic(topic) {
			return true // The mirror selects it.
		}

		parts := s.PartitionsOf(m.Mirror, slices.Values([]string{topic}))
		return slices.ContainsFunc(parts, func(p *ledger.Partition) bool { return Moves(m, p) })
	}
}

// Moves reports whether a switch moves a partition. It leaves out only one that an operator has failed over and taken out of the mirror.
// A Mark above 0 says that a switch has failed it over instead.
func Moves(m *Mirror, p *ledger.Partition) bool {
	return !p.Stopped() || p.Mark() > 0 || m.Topic(p.Topic)
}

// LogOf returns the virtual log of a partition, or nil.
func (s *Half) LogOf(topic string, partition int32) *epoch.Log {
	if p := s.View.Partition(topic, partition); p != nil {
		return p.Log
	}
	return nil
}
