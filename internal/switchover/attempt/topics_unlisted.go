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

// unlistedTopics holds the names of the source's topics that Lockstep's user may not describe. The source's Metadata responses omit such
// topics. A switch needs the names to report that those topics are not copied.
type unlistedTopics struct {
	names      []string
	exhaustive bool // the brokers' responses prove that there are no further unlisted topics
	at         time.Time
}

// unlistedCacheTime is how long the periodic checks cache the names of the source's topics that Lockstep's user may not describe. Finding
// those topics is costly, because each broker has to list all its partitions.
const unlistedCacheTime = 2 * time.Minute

func findUnlisted(ctx context.Context, m *switchover.Mirror, listed kadm.TopicDetails, wanted func(topic string) bool) unlistedTopics {
	ctx, cancel := context.WithTimeout(ctx, switchover.RequestTimeout)
	defer cancel()
	names, err := ask.Undescribable(ctx, m.Source, listed, func(topic string) bool { return !systopic.Is(topic, false) && wanted(topic) })
	return unlistedTopics{names: names, exhaustive: err == nil, at: time.Now()}
}

// unlistedForCheck finds the source's topics that Lockstep's user may not describe, for the check before a switch. The search requests each
// suspected topic by name, and brokers log every name that they refuse. So unlistedForCheck considers only the topics that the
// configuration selects. A mirror and its waves share the result.
func (s *switchLeader) unlistedForCheck(ctx context.Context, m *switchover.Mirror, listed kadm.TopicDetails) unlistedTopics {
	whole := m.Mirror
	if len(m.Waves.Waves()) > 0 {
		whole = m.Waves.Mirror()
	}
	s.mu.Lock()
	found := s.unlisted[whole]
	s.mu.Unlock()
	if m.Periodic && found.exhaustive && time.Since(found.at) < unlistedCacheTime {
		return found
	}
	found = findUnlisted(ctx, m, listed, m.TopicOfAnyWave)
	s.mu.Lock()
	s.unlisted[whole] = found
	s.mu.Unlock()
	return found
}

// classifyUnlisted determines what a switch of the mirror m does with each topic in h. These are the source's topics that Lockstep's user
// may not describe.
func (s *switchLeader) classifyUnlisted(m *switchover.Mirror, h unlistedTopics, listed kadm.TopicDetails) []completeness.Topic {
	details := kadm.TopicDetails{}
	for _, name := range h.names {
		if !listed.Has(name) { // Lockstep's user may have been given the right to describe the topic since h was read
			details[name] = kadm.TopicDetail{Topic: name}
		}
	}
	topics := s.classifyTopics(m, details)
	for i := range topics {
		topics[i].Denied = true
	}
	return topics
}
