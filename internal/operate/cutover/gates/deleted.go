package gates

import (
	"slices"

	"github.com/lockstep-kafka/lockstep/internal/ledger/fate"
)

// setOrphansAside takes the topics that the source has deleted out of the mirror's selection.
func (s *survey) setOrphansAside() {
	if s.Orphan == nil {
		return
	}
	selected := s.Topic
	s.orphans = map[string]*fate.Fate{}
	for _, p := range s.Ledger.All() {
		if p.Partition == 0 && selected(p.Topic) {
			if f := s.Orphan(p.Topic); f != nil && f.Mirror == s.Mirror {
				s.orphans[p.Topic] = f
			}
		}
	}
	s.Topic = func(topic string) bool { return selected(topic) && s.orphans[topic] == nil }
}

// deletedTopics warns of the topics that the source has deleted. The other gates leave those out.
func (s *survey) deletedTopics(f *findings) {
	var gone, again []string
	for topic, orphan := range s.orphans {
		if orphan.Again {
			again = append(again, topic)
		} else {
			gone = append(gone, topic)
		}
	}
	warn := func(topics []string, what, follows, stays, drop string) {
		if len(topics) == 0 {
			return
		}
		first := slices.Min(topics)
		keep := "`lockstep failover --topic " + first + "` keeps it"
		if s.Config.Topics.DeleteAfter > 0 {
			f.warn(some("topic", topics)+what+follows, keep)
		} else {
			f.warn(some("topic", topics)+what+stays, "`lockstep delete --topic "+first+"` "+drop+", and "+keep)
		}
	}
	warn(gone, " was deleted on the source, ", "so the switch deletes it here too", "and would be back with its old records", "drops it")
	warn(again, " was deleted and created again on the source, ", "so the switch replaces the copy, while clients wait",
		"so clients would get the old one and lose the new one's records", "mirrors the new one instead")
}
