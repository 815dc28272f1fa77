package mirror

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/singleflight"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/destlog"
	"github.com/lockstep-kafka/lockstep/mirror/internal/pipeline"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicadmin"
)

// spoolFinder finds the leaders of the spools' partitions on the destination, and creates missing spools. It implements [pipeline.Spools]
// by passing each call to the [spoolAdmin] of the Kafka client that fits the call's priority.
type spoolFinder struct {
	clients  *conns.Clients
	byClient sync.Map // *kgo.Client → *spoolAdmin
}

func newSpoolFinder(clients *conns.Clients) *spoolFinder { return &spoolFinder{clients: clients} }

func (s *spoolFinder) Leader(ctx context.Context, topic string, partition int32, create bool) (conns.Leader, error) {
	cl := s.clients.For(ctx)
	topics, ok := s.byClient.Load(cl)
	if !ok {
		topics, _ = s.byClient.LoadOrStore(cl, newSpoolAdmin(cl))
	}
	return topics.(*spoolAdmin).Leader(ctx, topic, partition, create)
}

// spoolAdmin looks up and creates spool topics on the destination through one Kafka client. Concurrent calls for partitions of the same
// topic share one request.
type spoolAdmin struct {
	client   *kgo.Client
	metadata *ask.MetadataCache
	creating singleflight.Group
}

func newSpoolAdmin(cl *kgo.Client) *spoolAdmin {
	return &spoolAdmin{client: cl, metadata: ask.NewMetadataCache(cl)}
}

// spoolMetadataTTL is how long a spool's metadata is reused.
const spoolMetadataTTL = 500 * time.Millisecond

func (s *spoolAdmin) Leader(ctx context.Context, topic string, partition int32, create bool) (conns.Leader, error) {
	name := pipeline.SpoolTopic(topic)
	asking, cancel := context.WithTimeout(ctx, metadataTimeout)
	defer cancel()
	began := time.Now()
	p, err := s.metadata.Topics(asking, began.Add(-spoolMetadataTTL), name)
	if _, _, unled := p.Leader(name, partition); unled != nil && p.Asked.Before(began) {
		// A cached response is used only if it names a leader.
		p, err = s.metadata.Topics(asking, began, name)
	}
	if err != nil {
		return conns.Leader{}, fmt.Errorf("metadata: %w", err)
	}
	c := clusterOf(p)
	switch l, unsure := c.Leader(name, partition), c.TopicErrors[name]; {
	case l.Broker >= 0:
		return l, nil
	case l.Known:
		return l, kerr.LeaderNotAvailable
	case !create && (unsure == nil || errors.Is(unsure, kerr.TopicAuthorizationFailed)):
		// A refusal to describe the spool counts as a missing spool. The right to write includes the right to describe, so Lockstep has not
		// written to it.
		return l, pipeline.ErrSpoolGone
	case unsure != nil:
		return l, unsure
	}
	_, err, _ = s.creating.Do(topic, func() (any, error) { return nil, s.create(ctx, topic, c.Topics[name] != nil) })
	if err == nil {
		err = kerr.LeaderNotAvailable // the caller retries
	}
	return conns.Leader{}, err
}

// create gives a topic's spool as many partitions and replicas as the topic has.
func (s *spoolAdmin) create(ctx context.Context, topic string, exists bool) error {
	m, err := requestMetadata(ctx, s.client, []string{topic})
	if err != nil {
		return err
	}
	if len(m.Topic(topic).Partitions) == 0 {
		return destlog.ErrNoTopic
	}
	admin := kadm.NewClient(s.client)
	name := pipeline.SpoolTopic(topic)
	parts := m.Topic(topic).Partitions
	if exists {
		grown, err := admin.UpdatePartitions(ctx, len(parts), name)
		if err != nil || errors.Is(grown.Error(), kerr.InvalidPartitions) { // Another instance has added the partitions first.
			return err
		}
		return grown.Error()
	}
	replicas := len(parts[0].Replicas)
	err = topicadmin.CreateWithBest(ctx, admin, name, int32(len(parts)), int16(replicas), spoolConfigs(replicas))
	if errors.Is(err, kerr.TopicAlreadyExists) {
		return nil
	}
	return err
}

// spoolConfigs returns the required and the preferred configs of a spool. The spool's records must be neither compacted nor deleted while
// their transaction is open. The shortest accepted retention is one day. That is ample, because by default brokers let a transaction stay
// open for only 15 minutes.
func spoolConfigs(replicas int) []topicadmin.ConfigChoice {
	return []topicadmin.ConfigChoice{
		// If the destination refuses these configs, they are validated one by one, in this order. A policy for new topics may demand
		// min.insync.replicas, and would refuse every attempt without it. So it comes first.
		{Key: "min.insync.replicas", Values: []string{strconv.Itoa(replicas/3 + 1)}},
		{Key: "cleanup.policy", Values: []string{"delete"}, Needed: true},
		{Key: "retention.bytes", Values: []string{"-1"}, Needed: true},
		{Key: "retention.ms", Values: []string{"-1", "604800000", "86400000"}, Needed: true},
		// A record in the spool can be as large as the source's largest batch.
		{Key: "max.message.bytes", Values: []string{strconv.Itoa(100 << 20), strconv.Itoa(8 << 20), strconv.Itoa(2 << 20)}},
		// An unclean election could lose records of the spool. With zero_loss, producers already have acknowledgements for these records,
		// and the destination has no other copy of them.
		{Key: "unclean.leader.election.enable", Values: []string{"false"}},
		{Key: "segment.bytes", Values: []string{strconv.Itoa(128 << 20)}},
		{Key: "compression.type", Values: []string{"producer"}},
	}
}
