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

// spools is the [pipeline.Spools] of a real cluster.
type spools struct {
	clients *conns.Clients
	through sync.Map // *kgo.Client → *spoolTopics
}

func newSpools(clients *conns.Clients) *spools { return &spools{clients: clients} }

func (s *spools) Leader(ctx context.Context, topic string, partition int32, create bool) (conns.Leader, error) {
	cl := s.clients.For(ctx)
	topics, ok := s.through.Load(cl)
	if !ok {
		topics, _ = s.through.LoadOrStore(cl, newSpoolTopics(cl))
	}
	return topics.(*spoolTopics).Leader(ctx, topic, partition, create)
}

// spoolTopics finds spools through one client. Partitions of a topic that ask together share one request.
type spoolTopics struct {
	client   *kgo.Client
	known    *ask.Shared
	creating singleflight.Group
}

func newSpoolTopics(cl *kgo.Client) *spoolTopics {
	return &spoolTopics{client: cl, known: ask.Share(cl)}
}

// spoolLookGood is how long a spool's metadata is used.
const spoolLookGood = 500 * time.Millisecond

func (s *spoolTopics) Leader(ctx context.Context, topic string, partition int32, create bool) (conns.Leader, error) {
	name := pipeline.SpoolTopic(topic)
	asking, cancel := context.WithTimeout(ctx, metadataLimit)
	defer cancel()
	began := time.Now()
	p, err := s.known.Topics(asking, began.Add(-spoolLookGood), name)
	if _, _, unled := p.Leader(name, partition); unled != nil && p.Asked.Before(began) { // only a leader is taken from an earlier answer
		p, err = s.known.Topics(asking, began, name)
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
		return l, pipeline.ErrSpoolGone // a user that may not describe it has never written one
	case unsure != nil:
		return l, unsure
	}
	_, err, _ = s.creating.Do(topic, func() (any, error) { return nil, s.create(ctx, topic, c.Topics[name] != nil) })
	if err == nil {
		err = kerr.LeaderNotAvailable // the caller asks again
	}
	return conns.Leader{}, err
}

// create gives a topic's spool as many partitions and replicas as the topic has.
func (s *spoolTopics) create(ctx context.Context, topic string, exists bool) error {
	m, err := askMetadata(ctx, s.client, []string{topic})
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
		if err != nil || errors.Is(grown.Error(), kerr.InvalidPartitions) { // another instance was first
			return err
		}
		return grown.Error()
	}
	replicas := len(parts[0].Replicas)
	err = topicadmin.CreateWithMost(ctx, admin, name, int32(len(parts)), int16(replicas), spoolConfigs(replicas))
	if errors.Is(err, kerr.TopicAlreadyExists) {
		return nil
	}
	return err
}

// spoolConfigs returns what a spool needs, and what it should have. Its entries must be neither compacted nor deleted
// while their transaction is open, which brokers allow for 15 minutes by default.
func spoolConfigs(replicas int) []topicadmin.Choice {
	return []topicadmin.Choice{
		// It comes first, because a policy may demand it.
		{Key: "min.insync.replicas", Values: []string{strconv.Itoa(replicas/3 + 1)}},
		{Key: "cleanup.policy", Values: []string{"delete"}, Needed: true},
		{Key: "retention.bytes", Values: []string{"-1"}, Needed: true},
		{Key: "retention.ms", Values: []string{"-1", "604800000", "86400000"}, Needed: true},
		// An entry is as large as the source's largest batch.
		{Key: "max.message.bytes", Values: []string{strconv.Itoa(100 << 20), strconv.Itoa(8 << 20), strconv.Itoa(2 << 20)}},
		// With zero_loss, clients were told of records that only the spool has.
		{Key: "unclean.leader.election.enable", Values: []string{"false"}},
		{Key: "segment.bytes", Values: []string{strconv.Itoa(128 << 20)}},
		{Key: "compression.type", Values: []string{"producer"}},
	}
}
