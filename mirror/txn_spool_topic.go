package mirror

import (
	"context"
	"errors"
	"fmt"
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
	err = topicadmin.CreateWithBest(ctx, admin, name, int32(len(parts)), int16(replicas), topicadmin.SpoolConfigs(replicas, spoolRetention))
	if errors.Is(err, kerr.TopicAlreadyExists) {
		return nil
	}
	return err
}

// spoolRetention is the shortest retention that a spool may have. That is ample, because by default brokers let a transaction stay open for
// only 15 minutes.
const spoolRetention = 24 * time.Hour
