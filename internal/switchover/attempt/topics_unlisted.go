package attempt

import (
	"context"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/switchover/completeness"
	"github.com/lockstep-kafka/lockstep/internal/topics/systopic"
)

// hiddenTopics are those that a source has, but doesn't list for Lockstep's user.
type hiddenTopics struct {
	names []string
	all   bool // the brokers have proved that there are no others
	at    time.Time
}

// hiddenLife is how long the regular checks reuse them, because each broker lists all its partitions for that.
const hiddenLife = 2 * time.Minute

func findHidden(ctx context.Context, m *switchover.Mirror, listed kadm.TopicDetails, wanted func(topic string) bool) hiddenTopics {
	ctx, cancel := context.WithTimeout(ctx, switchover.AskLimit)
	defer cancel()
	names, err := ask.Hidden(ctx, m.Source, listed, func(topic string) bool { return !systopic.Is(topic, false) && wanted(topic) })
	return hiddenTopics{names: names, all: err == nil, at: time.Now()}
}

// hiddenForCheck leaves out the topics that the configuration doesn't select, because brokers log each name that they refuse. A mirror
// and its waves share the result.
func (s *leader) hiddenForCheck(ctx context.Context, m *switchover.Mirror, listed kadm.TopicDetails) hiddenTopics {
	whole := m.Mirror
	if len(m.Waves.Waves()) > 0 {
		whole = m.Waves.Mirror()
	}
	s.mu.Lock()
	found := s.hidden[whole]
	s.mu.Unlock()
	if m.Regular && found.all && time.Since(found.at) < hiddenLife {
		return found
	}
	found = findHidden(ctx, m, listed, m.Whole)
	s.mu.Lock()
	s.hidden[whole] = found
	s.mu.Unlock()
	return found
}

// placeHidden says what becomes of each at a mirror's switch.
func (s *leader) placeHidden(m *switchover.Mirror, h hiddenTopics, listed kadm.TopicDetails) []completeness.Topic {
	details := kadm.TopicDetails{}
	for _, name := range h.names {
		if !listed.Has(name) { // the right may have been granted since
			details[name] = kadm.TopicDetail{Topic: name}
		}
	}
	topics := s.places(m, details)
	for i := range topics {
		topics[i].Denied = true
	}
	return topics
}
