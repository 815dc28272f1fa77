package mirror

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
	"github.com/lockstep-kafka/lockstep/internal/topics/systopic"
)

// No bound on the loss can be younger than the last list of the source's topics, because a topic that was created since may have
// records. So the list is asked for far more often than metadata_refresh, which also covers the configs.

// The pause between two lists grows with the source's partitions. The longest keeps the bound below the ten seconds of the alert.
const (
	listPauseLeast, listPauseMost = 500 * time.Millisecond, 5 * time.Second
	listPauseEach                 = 2 * time.Millisecond
)

// sourceTopics remembers the newest list of all topics of a source. It is safe for concurrent use.
type sourceTopics struct {
	mu     sync.Mutex
	newest *listedTopics
	hidden []string // the selected topics that brokers leave out of it, because the user may not describe them
}

// listedTopics is one list. Nothing in it changes.
type listedTopics struct {
	asked      time.Time
	cluster    string
	topics     map[string]listedTopic
	partitions int
}

// listedTopic is a topic in a list.
type listedTopic struct {
	id         ledger.ID
	partitions int32
	internal   bool
	growth     []growth // oldest first
}

// growth says that a topic had only so many partitions at a time. It had none before it was created.
type growth struct {
	partitions int32
	at         time.Time
}

// createdAfter returns a time at which a partition did not exist yet, or zero if all lists have had it.
func (t listedTopic) createdAfter(partition int32) time.Time {
	for _, g := range slices.Backward(t.growth) {
		if g.partitions <= partition {
			return g.at
		}
	}
	return time.Time{}
}

// get returns nil before the first list.
func (s *sourceTopics) get() *listedTopics {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.newest
}

// unlisted returns the hidden topics that a list lacks. The user may have got the right to describe the others since.
func (s *sourceTopics) unlisted(list *listedTopics) []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(s.hidden), func(topic string) bool {
		_, listed := list.topics[topic]
		return listed
	})
}

// createdAfter is [listedTopic.createdAfter] in the newest list.
func (s *sourceTopics) createdAfter(topic string, partition int32) time.Time {
	list := s.get()
	if list == nil {
		return time.Time{}
	}
	return list.topics[topic].createdAfter(partition)
}

// note takes an answer about all topics, unless a later question has been answered already.
func (s *sourceTopics) note(all *ask.Picture) {
	s.mu.Lock()
	defer s.mu.Unlock()
	before := s.newest
	if before != nil && all.Asked.Before(before.asked) {
		return
	}
	next := &listedTopics{asked: all.Asked, cluster: all.Cluster, topics: make(map[string]listedTopic, len(all.Topics))}
	for name, t := range all.Topics {
		now := listedTopic{id: ledger.ID(t.ID), partitions: int32(len(t.Partitions)), internal: t.IsInternal}
		if before != nil && before.cluster == next.cluster {
			now = before.follow(name, now)
		}
		next.topics[name] = now
		next.partitions += int(now.partitions)
	}
	s.newest = next
}

// follow gives a topic of the next list its growth.
func (l *listedTopics) follow(name string, now listedTopic) listedTopic {
	was, listed := l.topics[name]
	switch {
	case listed && now.partitions == 0: // the broker has answered with an error, which tells nothing new
		return was
	case !listed, was.id != now.id:
		now.growth = []growth{{0, l.asked}}
	case now.partitions > was.partitions:
		now.growth = append(slices.Clip(was.growth), growth{was.partitions, l.asked})
	default:
		now.growth = was.growth
	}
	return now
}

// watchTopics lists the source's topics until ctx ends, and has new ones mirrored at once.
func (c *common) watchTopics(ctx context.Context) {
	for pause := listPauseLeast; backoff.Sleep(ctx, pause); {
		limited, cancel := transit.WithTimeout(ctx, metadataLimit, c.chores)
		all, err := askMetadata(limited, c.chores, nil)
		cancel()
		if err != nil {
			continue // the poller reports a source that doesn't answer, and the bound grows meanwhile
		}
		c.sourceTopics.note(all)
		for _, s := range c.parts {
			s.topics.NoticeNew(all.Topics)
		}
		pause = min(max(time.Duration(c.sourceTopics.get().partitions)*listPauseEach, listPauseLeast), listPauseMost)
	}
}

// watchHidden looks for selected topics that the lists leave out, until ctx ends.
func (c *common) watchHidden(ctx context.Context, every time.Duration) {
	for pause := listPauseLeast; backoff.Sleep(ctx, pause); pause = every {
		if !slices.ContainsFunc(c.parts, (*source).hasClients) {
			continue
		}
		hidden, err := c.findHidden(ctx)
		if err != nil && len(hidden) == 0 {
			continue // the brokers may be away, or the user may not read their log directories
		}
		c.sourceTopics.mu.Lock()
		c.sourceTopics.hidden = hidden
		c.sourceTopics.mu.Unlock()
	}
}

func (c *common) findHidden(ctx context.Context) ([]string, error) {
	ctx, cancel := transit.WithTimeout(ctx, metadataLimit, c.chores)
	defer cancel()
	all, err := askMetadata(ctx, c.chores, nil)
	if err != nil {
		return nil, err
	}
	return ask.Hidden(ctx, c.chores, all.Topics, func(topic string) bool {
		return slices.ContainsFunc(c.parts, func(s *source) bool { return s.selects(topic, systopic.Is(topic, false)) })
	})
}

// hasClients reports whether the mirror's clients have not left the source.
func (s *source) hasClients() bool { return !s.m.opts.View.ClientLocation(s.o.Name).OnThisCluster }

// selects reports whether a bound on the loss has to cover a topic of the source.
func (s *source) selects(topic string, internal bool) bool {
	return !ledger.IsDrillTopic(topic) && s.topics.Selects(topic, internal)
}
