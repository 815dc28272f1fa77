package ask

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
)

// Snapshot is a cluster's metadata, such as its brokers, topics and partition leaders, as Metadata responses have reported it. Topics has
// an entry for each requested name. The entry has an Err if the topic doesn't exist, if the user may not describe it, or if the cluster
// can't report on it now.
type Snapshot struct {
	kadm.Metadata
	Asked time.Time // when the oldest part of the snapshot was requested

	cl  *kgo.Client // nil if the request was sent to a single broker
	all bool
	// fenced makes Offsets send the snapshot's leader epochs in its ListOffsets requests.
	fenced bool
}

var errTopicOmitted = fmt.Errorf("%w: Metadata answer without the topic", kconn.ErrBadResponse)

func (p *Snapshot) read(q MetadataQuery, resp *kmsg.MetadataResponse) {
	p.all = q.All
	p.Controller = resp.ControllerID
	p.Topics = make(kadm.TopicDetails, len(resp.Topics))
	if resp.ClusterID != nil {
		p.Cluster = *resp.ClusterID
	}
	p.AuthorizedOperations = kadm.DecodeACLOperations(resp.AuthorizedOperations)
	for _, b := range resp.Brokers {
		p.Brokers = append(p.Brokers, kadm.BrokerDetail{NodeID: b.NodeID, Host: b.Host, Port: b.Port, Rack: b.Rack})
	}
	slices.SortFunc(p.Brokers, func(a, b kadm.BrokerDetail) int { return cmp.Compare(a.NodeID, b.NodeID) })
	for _, name := range q.Topics {
		p.Topics[name] = kadm.TopicDetail{Topic: name, Err: errTopicOmitted}
	}
	for _, t := range resp.Topics {
		if t.Topic == nil {
			continue
		}
		d := kadm.TopicDetail{
			Topic: *t.Topic, ID: t.TopicID, IsInternal: t.IsInternal, Partitions: make(kadm.PartitionDetails, len(t.Partitions)),
			AuthorizedOperations: kadm.DecodeACLOperations(t.AuthorizedOperations), Err: kerr.ErrorForCode(t.ErrorCode),
		}
		for _, x := range t.Partitions {
			d.Partitions[x.Partition] = kadm.PartitionDetail{
				Topic: d.Topic, Partition: x.Partition, Leader: x.Leader, LeaderEpoch: x.LeaderEpoch,
				Replicas: x.Replicas, ISR: x.ISR, OfflineReplicas: x.OfflineReplicas, Err: kerr.ErrorForCode(x.ErrorCode),
			}
		}
		p.Topics[d.Topic] = d
	}
}

// Topic returns a topic's metadata. If the snapshot lacks the topic, the result's Err gives the reason.
//
// A response for all topics omits the topics that the user may not describe. So only a request by name can distinguish such a topic from a
// topic that doesn't exist.
func (p *Snapshot) Topic(name string) kadm.TopicDetail {
	t, ok := p.Topics[name]
	switch {
	case ok:
		return t
	case p.all:
		return kadm.TopicDetail{Topic: name, Err: kerr.UnknownTopicOrPartition}
	}
	return kadm.TopicDetail{Topic: name, Err: errTopicOmitted}
}

// TopicErr returns the first error among the snapshot's topics. It ignores the errors of topics that don't exist (see [Absent]).
func (p *Snapshot) TopicErr() error {
	for _, t := range p.Topics.Sorted() {
		if t.Err != nil && !Absent(t.Err) {
			return withLocation(partkey.Of(t.Topic, wholeTopic), t.Err)
		}
	}
	return nil
}

// Topic requests the metadata of one topic. It returns the request's error, or else the topic's error.
func Topic(ctx context.Context, to kmsg.Requestor, name string) (kadm.TopicDetail, error) {
	p, err := Topics(ctx, to, name)
	return p.Topic(name), cmp.Or(err, p.Topic(name).Err)
}

// Keys returns the partitions of the given topics. For a topic with an error, it returns a single key with partition -1. [Snapshot.Offsets]
// reports the topic's error under that key.
func (p *Snapshot) Keys(topics ...string) (keys []partkey.Key) {
	for _, name := range topics {
		t := p.Topic(name)
		if t.Err != nil {
			keys = append(keys, partkey.Of(name, wholeTopic))
			continue
		}
		for _, n := range t.Partitions.Numbers() {
			keys = append(keys, partkey.Of(name, n))
		}
	}
	return keys
}

const wholeTopic = -1

// noLeaderError is the error for a partition without a leader. It wraps LEADER_NOT_AVAILABLE, and has a shorter message.
type noLeaderError struct{}

func (noLeaderError) Error() string { return "no leader" }
func (noLeaderError) Unwrap() error { return kerr.LeaderNotAvailable }

// locate returns the id of a partition's leader, and the target to use in requests to that leader.
func (p *Snapshot) locate(k partkey.Key) (int32, logread.Target, error) {
	t := p.Topic(k.Topic)
	x, ok := t.Partitions[k.Partition]
	target := logread.Target{Topic: k.Topic, TopicID: t.ID, Partition: k.Partition, Epoch: x.LeaderEpoch}
	switch {
	case t.Err != nil:
		return -1, target, t.Err
	case !ok && int(k.Partition) >= len(t.Partitions):
		return -1, target, kerr.UnknownTopicOrPartition
	case !ok || x.Leader < 0:
		return -1, target, noLeaderError{}
	}
	return x.Leader, target, nil
}

// Leader returns a partition's leader, and the [logread.Target] that identifies the partition in requests to that leader. The target
// contains the leader epoch, so a broker that is no longer the leader refuses these requests.
func (p *Snapshot) Leader(topic string, partition int32) (kmsg.Requestor, logread.Target, error) {
	k := partkey.Of(topic, partition)
	id, target, err := p.locate(k)
	if err != nil {
		return nil, target, withLocation(k, err)
	}
	return transit.Broker(p.cl, id), target, nil
}

// withLocation adds the name of the topic or partition to an error.
func withLocation(k partkey.Key, err error) error {
	switch {
	case k.Partition == wholeTopic:
		return fmt.Errorf("topic %s: %w", k.Topic, err)
	case errors.Is(err, noLeaderError{}):
		return fmt.Errorf("%v has %w", k, err)
	}
	return fmt.Errorf("%v: %w", k, err)
}

// Leader is like [Snapshot.Leader], for a caller that needs the leader again for each batch. It uses the client's cached metadata of the
// topic if that is at most one second old. Outdated metadata is safe, because the returned [logread.Target] contains the leader epoch. A
// broker that is no longer the leader refuses requests with that epoch.
func Leader(ctx context.Context, cl *kgo.Client, topic string, partition int32) (kmsg.Requestor, logread.Target, error) {
	return cachedLeader(ctx, cl, topic, partition, leaderMaxAge)
}

const leaderMaxAge = time.Second

func cachedLeader(
	ctx context.Context,
	cl *kgo.Client,
	topic string,
	partition int32,
	maxAge time.Duration,
) (kmsg.Requestor, logread.Target, error) {
	q := MetadataQuery{Topics: []string{topic}}
	p := &Snapshot{cl: cl}
	resp, err := cl.RequestCachedMetadata(ctx, q.request(), maxAge)
	if err != nil {
		return nil, logread.Target{}, err
	}
	p.read(q, resp)
	return p.Leader(topic, partition)
}

// atLeaderTimeout limits [AtLeader], without the time in which bytes are moving.
const atLeaderTimeout = 30 * time.Second

// AtLeader calls f with a partition's leader, and with a target that every leader epoch matches. It retries while a leader is being elected.
func AtLeader(
	ctx context.Context,
	cl *kgo.Client,
	topic string,
	partition int32,
	f func(context.Context, kmsg.Requestor, logread.Target) error,
) error {
	ctx, cancel := transit.WithTimeout(ctx, atLeaderTimeout)
	defer cancel()
	maxAge := leaderMaxAge
	return Retry(ctx, func() error {
		leader, t, err := cachedLeader(ctx, cl, topic, partition, maxAge)
		maxAge = firstPause // With the same metadata, a retry would fail again.
		if err != nil {
			return err
		}
		t.Epoch = logread.AnyEpoch
		return f(ctx, leader, t)
	})
}
