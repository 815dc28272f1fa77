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

// Picture is a cluster's metadata. Topics has an entry for each name that was asked for, with an Err if the topic is
// absent, hidden from the user, or can't be told about now.
type Picture struct {
	kadm.Metadata
	Asked time.Time // no part of it was asked for earlier

	cl     *kgo.Client // nil if a single broker was asked
	all    bool
	fenced bool
}

var errUntold = fmt.Errorf("%w: Metadata answer without the topic", kconn.ErrNonsense)

func (p *Picture) read(q Question, resp *kmsg.MetadataResponse) {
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
		p.Topics[name] = kadm.TopicDetail{Topic: name, Err: errUntold}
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

// Topic returns a topic, whose Err says why the picture lacks it. A list of all topics leaves out those that the user may
// not describe, so only a question by name tells them from absent ones.
func (p *Picture) Topic(name string) kadm.TopicDetail {
	t, ok := p.Topics[name]
	switch {
	case ok:
		return t
	case p.all:
		return kadm.TopicDetail{Topic: name, Err: kerr.UnknownTopicOrPartition}
	}
	return kadm.TopicDetail{Topic: name, Err: errUntold}
}

// Unsure returns the first error of a topic that is neither there nor [Absent].
func (p *Picture) Unsure() error {
	for _, t := range p.Topics.Sorted() {
		if t.Err != nil && !Absent(t.Err) {
			return about(partkey.Of(t.Topic, wholeTopic), t.Err)
		}
	}
	return nil
}

// Topic asks for one topic. The error is the request's or the topic's.
func Topic(ctx context.Context, to kmsg.Requestor, name string) (kadm.TopicDetail, error) {
	p, err := Topics(ctx, to, name)
	return p.Topic(name), cmp.Or(err, p.Topic(name).Err)
}

// Keys returns the partitions of topics. A topic with an error has the one key -1, for which [Picture.Offsets] reports that.
func (p *Picture) Keys(topics ...string) (keys []partkey.Key) {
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

// noLeaderError is LEADER_NOT_AVAILABLE in fewer words.
type noLeaderError struct{}

func (noLeaderError) Error() string { return "no leader" }
func (noLeaderError) Unwrap() error { return kerr.LeaderNotAvailable }

// locate returns the id of a partition's leader.
func (p *Picture) locate(k partkey.Key) (int32, logread.Target, error) {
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

// Leader returns a partition's leader. The target has its leader epoch, so a broker that no longer leads refuses it.
func (p *Picture) Leader(topic string, partition int32) (kmsg.Requestor, logread.Target, error) {
	k := partkey.Of(topic, partition)
	id, target, err := p.locate(k)
	if err != nil {
		return nil, target, about(k, err)
	}
	return transit.Broker(p.cl, id), target, nil
}

// about names the place of an error.
func about(k partkey.Key, err error) error {
	switch {
	case k.Partition == wholeTopic:
		return fmt.Errorf("topic %s: %w", k.Topic, err)
	case errors.Is(err, noLeaderError{}):
		return fmt.Errorf("%v has %w", k, err)
	}
	return fmt.Errorf("%v: %w", k, err)
}

// Leader is [Picture.Leader] for a caller that goes from batch to batch. It takes the client's newest answer about the
// topic, if that came within the last second. This is safe because a former leader refuses the target.
func Leader(ctx context.Context, cl *kgo.Client, topic string, partition int32) (kmsg.Requestor, logread.Target, error) {
	q := Question{Topics: []string{topic}}
	p := &Picture{cl: cl}
	resp, err := cl.RequestCachedMetadata(ctx, q.request(), time.Second)
	if err != nil {
		return nil, logread.Target{}, err
	}
	p.read(q, resp)
	return p.Leader(topic, partition)
}
