// Package content writes test data that is hard to mirror or to serve, such as transactions or compacted logs, into topics of a real Kafka
// cluster. Each topic has one kind of difficulty, always in partition 0.
package content

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/network"
	"github.com/lockstep-kafka/lockstep/internal/test/await"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

// Kind is a recipe for a test topic with one kind of content that is hard to mirror, such as aborted transactions or huge records.
type Kind struct {
	// Name is the default topic name.
	Name string
	// Configs are the topic's configs. Retention is off for all kinds, because some timestamps are old.
	Configs map[string]string
	// Restarts is set if writing the content changes the leader epoch, by restarting the cluster's broker or by moving the partition.
	Restarts bool
	write    func(context.Context, *Writer) error
	future   bool // the content has timestamps far in the future
}

// Kinds returns all kinds. The kinds that are quick to write come first.
func Kinds() []Kind {
	return []Kind{
		{Name: "values", write: writeValues},
		{Name: "codecs", write: writeCodecs},
		{Name: "timestamps", write: writeTimestamps, future: true},
		{Name: "large", write: writeLarge, Configs: map[string]string{"max.message.bytes": "4194304"}},
		{Name: "log-append", write: writeLogAppend, Configs: map[string]string{"message.timestamp.type": "LogAppendTime"}},
		{Name: "log-start", write: writeLogStart},
		{Name: "all-deleted", write: writeAllDeleted},
		{Name: "transactions", write: writeTransactions},
		{Name: "compacted", write: writeCompacted, Configs: map[string]string{
			"cleanup.policy": "compact", "segment.ms": "500", "min.cleanable.dirty.ratio": "0.0001", "min.compaction.lag.ms": "0",
		}},
		{Name: "epochs", write: writeEpochs, Restarts: true},
	}
}

// Get returns the kind with the given name.
func Get(name string) (Kind, error) {
	for _, k := range Kinds() {
		if k.Name == name {
			return k, nil
		}
	}
	return Kind{}, fmt.Errorf("content: no kind %q", name)
}

// Create creates the topic with one partition, and writes the kind's content into it.
func (k Kind) Create(ctx context.Context, c *testkafka.Cluster, topic string) error {
	configs := map[string]string{"retention.ms": "-1"}
	maps.Copy(configs, k.Configs)
	if k.future {
		if err := allowFuture(ctx, c, configs); err != nil {
			return err
		}
	}
	if err := CreateTopic(ctx, c.Bootstrap(), topic, 1, configs); err != nil {
		return err
	}
	if err := k.write(ctx, &Writer{Cluster: c, Topic: topic}); err != nil {
		return fmt.Errorf("content: fill %s (%s): %w", topic, k.Name, err)
	}
	return nil
}

// allowFuture adds a topic config that allows timestamps far in the future. By default, Kafka 4 accepts timestamps only up to an hour
// ahead. Old brokers have neither this limit nor the config.
func allowFuture(ctx context.Context, c *testkafka.Cluster, configs map[string]string) error {
	const key = "message.timestamp.after.max.ms"
	adm, err := kadm.NewOptClient(kgo.SeedBrokers(c.Seeds()...))
	if err != nil {
		return fmt.Errorf("content: %w", err)
	}
	defer adm.Close()
	brokers, err := adm.DescribeBrokerConfigs(ctx, 1)
	if err != nil {
		return fmt.Errorf("content: the broker's configs: %w", err)
	}
	for _, config := range brokers[0].Configs {
		if config.Key == "log."+key {
			configs[key] = "9223372036854775807"
		}
	}
	return nil
}

// CreateTopic creates a topic with replication factor 1 and waits until its partitions have leaders.
func CreateTopic(ctx context.Context, bootstrap, topic string, partitions int32, configs map[string]string) error {
	cl, err := kgo.NewClient(kgo.SeedBrokers(seeds(bootstrap)...), kgo.Dialer(network.Of(ctx).DialContext))
	if err != nil {
		return fmt.Errorf("content: %w", err)
	}
	defer cl.Close()
	conf := map[string]*string{}
	for k, v := range configs {
		conf[k] = &v
	}
	// Two errors are retried although Kafka doesn't call them retriable. A broker that has just lost its ZooKeeper session returns
	// UNKNOWN_SERVER_ERROR, whether or not it has created the topic. A broker whose heartbeats were late returns
	// INVALID_REPLICATION_FACTOR.
	for try := 1; ; try++ {
		_, err := kadm.NewClient(cl).CreateTopic(ctx, partitions, 1, conf, topic)
		if err == nil {
			break
		}
		if try > 1 && errors.Is(err, kerr.TopicAlreadyExists) {
			break // An earlier try has made the topic, although it got an error.
		}
		again := errors.Is(err, kerr.UnknownServerError) || errors.Is(err, kerr.InvalidReplicationFactor) || kerr.IsRetriable(err)
		if !again || try == 20 || ctx.Err() != nil {
			return fmt.Errorf("content: create topic %s: %w", topic, err)
		}
		backoff.Sleep(ctx, 500*time.Millisecond)
	}
	for p := range partitions {
		if err := WaitLeader(ctx, bootstrap, topic, p, func(q oracle.Partition) bool { return q.Addr != "" }); err != nil {
			return err
		}
	}
	return nil
}

// SetConfig changes one dynamic config of a topic.
func SetConfig(ctx context.Context, bootstrap, topic, key, value string) error {
	cl, err := kgo.NewClient(kgo.SeedBrokers(seeds(bootstrap)...), kgo.Dialer(network.Of(ctx).DialContext))
	if err != nil {
		return fmt.Errorf("content: %w", err)
	}
	defer cl.Close()
	adm := kadm.NewClient(cl)
	vs, err := adm.ApiVersions(ctx)
	if err != nil {
		return fmt.Errorf("content: set %s of %s: %w", key, topic, err)
	}
	set := []kadm.AlterConfig{{Op: kadm.SetConfig, Name: key, Value: &value}}
	alter := adm.AlterTopicConfigs
	for _, v := range vs {
		if _, ok := v.KeyMaxVersion(kmsg.IncrementalAlterConfigs.Int16()); ok {
			continue
		}
		// Before Kafka 2.3, a request must set all of a topic's configs at once.
		alter = adm.AlterTopicConfigsState
		have, err := adm.DescribeTopicConfigs(ctx, topic)
		if err != nil {
			return fmt.Errorf("content: configs of %s: %w", topic, err)
		}
		for _, c := range have[0].Configs {
			if c.Source == kmsg.ConfigSourceDynamicTopicConfig && c.Key != key {
				set = append(set, kadm.AlterConfig{Name: c.Key, Value: c.Value})
			}
		}
		break
	}
	resp, err := alter(ctx, set, topic)
	if err != nil {
		return fmt.Errorf("content: set %s of %s: %w", key, topic, err)
	}
	for _, r := range resp {
		if r.Err != nil {
			return fmt.Errorf("content: set %s of %s: %w %s", key, topic, r.Err, r.ErrMessage)
		}
	}
	return nil
}

// WaitLeader waits until ok returns true for the partition's metadata.
func WaitLeader(ctx context.Context, bootstrap, topic string, partition int32, ok func(oracle.Partition) bool) error {
	return await.Poll{Every: 50 * time.Millisecond}.For(ctx, func(ctx context.Context) error {
		switch q, err := oracle.Lookup(ctx, bootstrap, topic, partition); {
		case err != nil:
			return fmt.Errorf("content: metadata of %s-%d: %w", topic, partition, err)
		case !ok(q):
			return fmt.Errorf("content: metadata of %s-%d is %+v", topic, partition, q)
		}
		return nil
	})
}

// Writer writes test records to partition 0 of one topic in a real Kafka cluster.
type Writer struct {
	Cluster *testkafka.Cluster
	Topic   string
}

// write appends one batch.
func (f *Writer) write(ctx context.Context, codec oracle.Codec, recs ...record) error {
	b, err := encode(codec, recs)
	if err != nil {
		return err
	}
	_, err = Produce(ctx, f.Cluster.Bootstrap(), f.Topic, 0, b)
	return err
}

// writeEach writes each list of records as a separate batch.
func (f *Writer) writeEach(ctx context.Context, codec oracle.Codec, batches ...[]record) error {
	for _, b := range batches {
		if err := f.write(ctx, codec, b...); err != nil {
			return err
		}
	}
	return nil
}

// Produce sends one raw batch with acks=all, and returns the offset that the broker gave it. Produce retries for a short time while the
// partition has no leader. It never retries after an error that leaves open whether the batch was appended.
func Produce(ctx context.Context, bootstrap, topic string, partition int32, batch []byte) (base int64, err error) {
	var final error
	err = oracle.Retry(ctx, func() error {
		base, final = produce(ctx, bootstrap, topic, partition, batch)
		if errors.Is(final, kerr.NotLeaderForPartition) || errors.Is(final, kerr.LeaderNotAvailable) {
			return final
		}
		return nil
	})
	if err == nil {
		err = final
	}
	return base, err
}

func produce(ctx context.Context, bootstrap, topic string, partition int32, batch []byte) (int64, error) {
	c, _, err := oracle.DialLeader(ctx, bootstrap, topic, partition)
	if err != nil {
		return 0, err
	}
	defer c.Close()
	r := kmsg.NewPtrProduceRequest()
	r.Acks, r.TimeoutMillis = -1, 10000
	t := kmsg.NewProduceRequestTopic()
	t.Topic = topic
	p := kmsg.NewProduceRequestTopicPartition()
	p.Partition, p.Records = partition, batch
	t.Partitions = append(t.Partitions, p)
	r.Topics = append(r.Topics, t)
	resp, err := c.Do(ctx, r, 9)
	if err != nil {
		return 0, err
	}
	ts := resp.(*kmsg.ProduceResponse).Topics
	if len(ts) != 1 || len(ts[0].Partitions) != 1 {
		return 0, fmt.Errorf("content: produce to %s-%d: empty answer", topic, partition)
	}
	a := ts[0].Partitions[0]
	if err := kerr.ErrorForCode(a.ErrorCode); err != nil {
		msg := ""
		if a.ErrorMessage != nil {
			msg = *a.ErrorMessage
		}
		return 0, fmt.Errorf("content: produce to %s-%d: %w %s", topic, partition, err, msg)
	}
	return a.BaseOffset, nil
}

// DeleteRecords advances a partition's log start offset to the offset to. The value -1 means the high watermark.
func DeleteRecords(ctx context.Context, bootstrap, topic string, partition int32, to int64) error {
	c, _, err := oracle.DialLeader(ctx, bootstrap, topic, partition)
	if err != nil {
		return err
	}
	defer c.Close()
	r := kmsg.NewPtrDeleteRecordsRequest()
	r.TimeoutMillis = 10000
	t := kmsg.NewDeleteRecordsRequestTopic()
	t.Topic = topic
	p := kmsg.NewDeleteRecordsRequestTopicPartition()
	p.Partition, p.Offset = partition, to
	t.Partitions = append(t.Partitions, p)
	r.Topics = append(r.Topics, t)
	resp, err := c.Do(ctx, r, 2)
	if err != nil {
		return err
	}
	for _, t := range resp.(*kmsg.DeleteRecordsResponse).Topics {
		for _, p := range t.Partitions {
			if err := kerr.ErrorForCode(p.ErrorCode); err != nil {
				return fmt.Errorf("content: delete records of %s-%d: %w", topic, partition, err)
			}
		}
	}
	return nil
}

// BumpEpoch gives partition 0 of a topic a new leader epoch. If the cluster has only one broker, BumpEpoch restarts it. Otherwise it moves
// the partition to the next broker.
func BumpEpoch(ctx context.Context, c *testkafka.Cluster, topic string) error {
	was, err := oracle.Lookup(ctx, c.Bootstrap(), topic, 0)
	if err != nil {
		return err
	}
	if c.Brokers() == 1 {
		if err := c.Stop(1); err != nil {
			return err
		}
		if err := c.StartBroker(ctx, 1); err != nil {
			return err
		}
	} else {
		cl, err := kgo.NewClient(kgo.SeedBrokers(c.Seeds()...))
		if err != nil {
			return fmt.Errorf("content: %w", err)
		}
		defer cl.Close()
		var req kadm.AlterPartitionAssignmentsReq
		req.Assign(topic, 0, []int32{was.Leader%int32(c.Brokers()) + 1})
		resp, err := kadm.NewClient(cl).AlterPartitionAssignments(ctx, req)
		if err == nil {
			err = resp.Error()
		}
		if err != nil {
			return fmt.Errorf("content: move %s-0: %w", topic, err)
		}
	}
	return WaitLeader(ctx, c.Bootstrap(), topic, 0, func(q oracle.Partition) bool {
		return q.Addr != "" && q.Epoch > was.Epoch && len(q.Replicas) == 1
	})
}
