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

// The verdict states how many seconds of records a failover would lose at most. A topic that was created after the source's topics were
// last listed may have records that are not copied. So the number of seconds can't be lower than the age of that list. The list is
// therefore requested far more often than the topics and their configs are synced (metadata_refresh).

// The pause between two requests for the list of topics grows with the number of the source's partitions. An alert fires when the verdict's
// bound on what a failover would lose reaches ten seconds. Even the longest pause keeps the bound below that.
const (
	listPauseMin, listPauseMax = 500 * time.Millisecond, 5 * time.Second
	listPausePerPartition      = 2 * time.Millisecond
)

// topicListCache holds the newest list of all topics on a source cluster. The verdict uses it to find topics that are not being copied. It
// is safe for concurrent use.
type topicListCache struct {
	mu     sync.Mutex
	newest *listedTopics
	// hidden holds the selected topics that the brokers leave out of the list, because Lockstep's user may not describe them.
	hidden []string
}

// listedTopics is an immutable list of all topics on the source cluster, made from one Metadata response.
type listedTopics struct {
	requestedAt time.Time
	cluster     string
	topics      map[string]listedTopic
	partitions  int
}

// listedTopic is one entry in the list of the source cluster's topics. It holds the topic's id, its partition count and its earlier
// partition counts. The earlier counts show how new a partition is, which limits how much a failover could lose while the partition is not
// copied.
type listedTopic struct {
	id           ledger.ID
	partitions   int32
	internal     bool
	earlierSizes []earlierSize // oldest first
}

// earlierSize is the number of partitions that a source topic had at an earlier time, or 0 if the topic didn't exist yet. It shows that the
// topic's further partitions were created after that time.
type earlierSize struct {
	partitions int32
	at         time.Time
}

// createdAfter returns a time after which a partition was created. That is the time of the last Metadata request that didn't find the
// partition. It returns zero if this instance has seen the partition from the beginning.
func (t listedTopic) createdAfter(partition int32) time.Time {
	for _, g := range slices.Backward(t.earlierSizes) {
		if g.partitions <= partition {
			return g.at
		}
	}
	return time.Time{}
}

// get returns the newest list, or nil if there is none yet.
func (s *topicListCache) get() *listedTopics {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.newest
}

// stillHidden returns the topics that the source leaves out of Metadata responses, because Lockstep's user lacks the right to describe
// them. The right may have been granted since these topics were found. So a topic that appears in the given list is not returned.
func (s *topicListCache) stillHidden(list *listedTopics) []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(s.hidden), func(topic string) bool {
		_, listed := list.topics[topic]
		return listed
	})
}

// createdAfter returns a time after which a partition of the source was created, according to the cached list of the source's topics. It
// returns zero if no such time is known.
func (s *topicListCache) createdAfter(topic string, partition int32) time.Time {
	list := s.get()
	if list == nil {
		return time.Time{}
	}
	return list.topics[topic].createdAfter(partition)
}

// update stores a Metadata response about all topics, unless the response to a later request is already stored.
func (s *topicListCache) update(all *ask.Snapshot) {
	s.mu.Lock()
	defer s.mu.Unlock()
	before := s.newest
	if before != nil && all.Asked.Before(before.requestedAt) {
		return
	}
	next := &listedTopics{requestedAt: all.Asked, cluster: all.Cluster, topics: make(map[string]listedTopic, len(all.Topics))}
	for name, t := range all.Topics {
		now := listedTopic{id: ledger.ID(t.ID), partitions: int32(len(t.Partitions)), internal: t.IsInternal}
		if before != nil && before.cluster == next.cluster {
			now = before.withEarlierSizes(name, now)
		}
		next.topics[name] = now
		next.partitions += int(now.partitions)
	}
	s.newest = next
}

// withEarlierSizes adds the history of a topic's partition counts, which shows when each partition was created. The receiver is the
// previous list of the source's topics. The argument now comes from the newest Metadata response, and is returned with the history filled
// in.
func (l *listedTopics) withEarlierSizes(name string, now listedTopic) listedTopic {
	was, listed := l.topics[name]
	switch {
	case listed && now.partitions == 0: // The broker has returned an error for the topic, so the previous entry stays.
		return was
	case !listed, was.id != now.id:
		now.earlierSizes = []earlierSize{{0, l.requestedAt}}
	case now.partitions > was.partitions:
		now.earlierSizes = append(slices.Clip(was.earlierSizes), earlierSize{was.partitions, l.requestedAt})
	default:
		now.earlierSizes = was.earlierSizes
	}
	return now
}

// watchTopics lists the source's topics repeatedly until ctx ends, and makes sure that new topics are mirrored at once.
func (c *sharedSource) watchTopics(ctx context.Context) {
	for pause := listPauseMin; backoff.Sleep(ctx, pause); {
		limited, cancel := transit.WithTimeout(ctx, metadataTimeout, c.slowClient)
		all, err := requestMetadata(limited, c.slowClient, nil)
		cancel()
		if err != nil {
			// Ignore the error, because the metadata poller reports an unreachable source. The list gets older meanwhile, so the verdict
			// shows a growing possible loss.
			continue
		}
		c.sourceTopics.update(all)
		for _, s := range c.parts {
			s.topics.SyncIfNew(all.Topics)
		}
		pause = min(max(time.Duration(c.sourceTopics.get().partitions)*listPausePerPartition, listPauseMin), listPauseMax)
	}
}

// watchHidden looks for selected topics that are missing from the Metadata responses because Lockstep's user may not describe them. It runs
// until ctx ends.
func (c *sharedSource) watchHidden(ctx context.Context, every time.Duration) {
	for pause := listPauseMin; backoff.Sleep(ctx, pause); pause = every {
		if !slices.ContainsFunc(c.parts, (*runningMirror).clientsOnSource) {
			continue
		}
		hidden, err := c.findHidden(ctx)
		if err != nil && len(hidden) == 0 {
			// Keep the previous result. The search uses DescribeLogDirs, which fails if the brokers are unreachable or Lockstep's user
			// lacks the right.
			continue
		}
		c.sourceTopics.mu.Lock()
		c.sourceTopics.hidden = hidden
		c.sourceTopics.mu.Unlock()
	}
}

func (c *sharedSource) findHidden(ctx context.Context) ([]string, error) {
	ctx, cancel := transit.WithTimeout(ctx, metadataTimeout, c.slowClient)
	defer cancel()
	all, err := requestMetadata(ctx, c.slowClient, nil)
	if err != nil {
		return nil, err
	}
	return ask.Undescribable(ctx, c.slowClient, all.Topics, func(topic string) bool {
		return slices.ContainsFunc(c.parts, func(s *runningMirror) bool { return s.selects(topic, systopic.Is(topic, false)) })
	})
}

// clientsOnSource reports whether the mirror's clients still use the source.
func (s *runningMirror) clientsOnSource() bool {
	return !s.m.opts.View.ClientLocation(s.o.Name).OnThisCluster
}

// selects reports whether the mirror is meant to copy a topic of the source, so that the verdict must take the topic into account.
func (s *runningMirror) selects(topic string, internal bool) bool {
	return !ledger.IsDrillTopic(topic) && s.topics.Selects(topic, internal)
}
