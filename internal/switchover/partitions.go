package switchover

import (
	"iter"
	"maps"
	"slices"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
)

// Partitions returns a mirror's partitions in no particular order. It leaves out the topics of drills, and the hidden copies of
// deleted topics.
func (s *ClusterPart) Partitions(mirror string) []*ledger.Partition {
	return s.PartitionsOf(mirror, maps.Keys(s.View.Topics()))
}

// PartitionsOf is like Partitions, but only for the given topics.
func (s *ClusterPart) PartitionsOf(mirror string, topics iter.Seq[string]) (out []*ledger.Partition) {
	for topic := range topics {
		if ledger.IsDrillTopic(topic) {
			continue
		}
		s.View.EachOf(topic, func(p *ledger.Partition) {
			if p.Record != nil && p.Record.Mirror == mirror && !deletenote.StaysBehind(s.View, p) {
				out = append(out, p)
			}
		})
	}
	return out
}

// MovedTopics returns a function that reports whether a switch moves a topic. That is so if the mirror selects the topic, if the topic is
// still being mirrored, or if an earlier switch has moved it.
func (s *ClusterPart) MovedTopics(m *Mirror) func(topic string, internal bool) bool {
	return func(topic string, internal bool) bool {
		if !internal && m.Topic(topic) {
			return true // The mirror selects the topic.
		}

		parts := s.PartitionsOf(m.Mirror, slices.Values([]string{topic}))
		return slices.ContainsFunc(parts, func(p *ledger.Partition) bool { return Moves(m, p) })
	}
}

// Moves reports whether a switch moves a partition. A switch moves every partition, unless an operator has failed the partition over and
// the mirror no longer selects its topic. p.Mark is above 0 if a switch, and not an operator, has failed the partition over.
func Moves(m *Mirror, p *ledger.Partition) bool {
	return !p.Stopped() || p.Mark() > 0 || m.Topic(p.Topic)
}

// LogOf returns the mapping between the broker's offsets of a partition and the offsets that clients see, or nil if the ledger has no such
// mapping.
func (s *ClusterPart) LogOf(topic string, partition int32) *epoch.Log {
	if p := s.View.Partition(topic, partition); p != nil {
		return p.Log
	}
	return nil
}
