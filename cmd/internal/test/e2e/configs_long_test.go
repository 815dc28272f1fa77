//go:build long

//test:part mirror

package e2e_test

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

// TestConfigsThroughFailovers follows topics' configs through a switch, a failback and a lost source.
func TestConfigsThroughFailovers(t *testing.T) {
	props := map[string]string{"default.replication.factor": "1"} // so that a copy with two replicas has them from its source
	src := testkafka.Start(t, testkafka.Options{Name: "source", Brokers: 2, Props: props})
	dst := testkafka.Start(t, testkafka.Options{Name: "destination", Brokers: 2, Props: props})
	for _, x := range []struct {
		name string
		run  func(*ruleCase, context.Context)
	}{
		{"purged", (*ruleCase).purged},
		{"undone", (*ruleCase).undone},
		{"held", (*ruleCase).heldByLag},
		{"switched", func(c *ruleCase, ctx context.Context) { c.switched(ctx, src) }},
		{"lost", func(c *ruleCase, ctx context.Context) { c.lost(ctx, src) }},
	} {
		t.Run(x.name, func(t *testing.T) {
			side := e2e.NewSide(t, &binary, e2e.WithoutFront, "configs", dst)
			side.AddMirror(x.name, src.Bootstrap(), []string{x.name + ".*"})
			x.run(&ruleCase{Side: side, t: t, src: src.Bootstrap(), from: admin(t, src), to: admin(t, dst)}, withTimeout(t, 2*time.Minute))
		})
	}
}

// own returns the configs that are set on a topic.
func (c *ruleCase) own(ctx context.Context, cluster *kadm.Client, topic string) map[string]string {
	c.t.Helper()
	rcs, err := cluster.DescribeTopicConfigs(ctx, topic)
	require.NoError(c.t, err)
	require.NoError(c.t, rcs[0].Err)
	own := map[string]string{}
	for _, e := range rcs[0].Configs {
		if e.Source == kmsg.ConfigSourceDynamicTopicConfig {
			own[e.Key] = e.MaybeValue()
		}
	}
	return own
}

func (c *ruleCase) remove(ctx context.Context, cluster *kadm.Client, topic, key string) {
	c.t.Helper()
	rs, err := cluster.AlterTopicConfigs(ctx, []kadm.AlterConfig{{Op: kadm.DeleteConfig, Name: key}}, topic)
	require.NoError(c.t, err)
	require.NoError(c.t, rs[0].Err)
}

func (c *ruleCase) put(ctx context.Context, bootstrap, topic, key, value string) {
	c.t.Helper()
	_, err := content.Produce(ctx, bootstrap, topic, 0, content.Batch(time.Now().Add(-time.Minute).UnixMilli(), key, value))
	require.NoError(c.t, err)
}

// records returns how many records of partition 0 an address shows.
func (c *ruleCase) records(ctx context.Context, bootstrap, topic string) int {
	got, _ := oracle.Dump(ctx, bootstrap, topic, 0, oracle.ReadCommitted) // a caller that expects records fails anyway
	return len(got)
}

func (c *ruleCase) purged(ctx context.Context) {
	const topic = "purged"
	_, err := c.from.CreateTopic(ctx, 1, 2, map[string]*string{"retention.ms": new("-1"), "min.insync.replicas": new("2")}, topic)
	require.NoError(c.t, err)
	c.Up()
	c.WaitState(ctx, topic, 1, "MIRRORING")
	here, err := c.to.ListTopics(ctx, topic)
	require.NoError(c.t, err)
	require.Len(c.t, here[topic].Partitions[0].Replicas, 2)
	require.Equal(c.t, "2", c.config(ctx, topic, "min.insync.replicas"))

	c.write(ctx, topic, 0, 20, 0, "old")
	c.RequireSame(ctx, c.Bootstrap(), c.src, topic, 0)
	require.NoError(c.t, content.DeleteRecords(ctx, c.src, topic, 0, 20))
	c.write(ctx, topic, 0, 3, 0, "new")
	until(ctx, c.t, "only the new records at the destination's brokers", func() bool {
		starts, err := c.to.ListStartOffsets(ctx, topic)
		return err == nil && starts[topic][0].Offset == 20
	})
	c.Kill9()
	c.Up()
	c.write(ctx, topic, 0, 1, 0, "new")
	require.Len(c.t, c.RequireSame(ctx, c.Bootstrap(), c.src, topic, 0), 4)
}

// Somebody takes back Lockstep's configs, so a failover that must copy the topic can't rely on keeping the cleaner off.
func (c *ruleCase) undone(ctx context.Context) {
	const topic, brokers = "undone", "undone-times"
	t := c.t
	c.create(ctx, topic, 1, map[string]string{"cleanup.policy": "compact"})
	for i := range 9 {
		c.put(ctx, c.src, topic, strconv.Itoa(i%3), fmt.Sprint("v", i))
	}
	c.create(ctx, brokers, 1, nil)
	c.Up()
	all := c.RequireSame(ctx, c.Bootstrap(), c.src, topic, 0)
	until(ctx, t, "a warning", func() bool {
		c.remove(ctx, c.to, topic, "min.compaction.lag.ms")
		for range 20 {
			if _, body, _ := c.Get(ctx, "/v1/topics"); strings.Contains(body, "keeps taking back") {
				return true
			}
			time.Sleep(100 * time.Millisecond)
		}
		return false
	})
	c.prints(ctx, 0, "Strimzi's Topic Operator", "describe")
	// A running mirror could notice the foreign record first, and rebuild the topic from the source.
	c.CLI(ctx, "pause", "--topic", topic)
	c.WaitState(ctx, topic, 1, "PAUSED")
	c.put(ctx, c.Cluster.Bootstrap(), topic, "0", "written past the proxy")
	c.CLI(ctx, "stop", "--topic", topic, "--now")
	c.WaitState(ctx, topic, 1, "STOPPED")
	got, err := oracle.Dump(ctx, c.Bootstrap(), topic, 0, oracle.ReadCommitted)
	require.NoError(t, err)
	require.Empty(t, oracle.Diff(all[6:], got))
	require.Equal(t, c.own(ctx, c.from, topic), c.own(ctx, c.to, topic))

	// Only the response to the write shows that the brokers have replaced its timestamp.
	c.ReplaceConfig("500ms", "10m")
	c.Stop()
	c.Up()
	c.put(ctx, c.src, brokers, "k", "before")
	c.RequireSame(ctx, c.Bootstrap(), c.src, brokers, 0)
	require.NoError(t, content.SetConfig(ctx, c.Cluster.Bootstrap(), brokers, "message.timestamp.type", "LogAppendTime"))
	until(ctx, t, "a write that is found out", func() bool {
		c.put(ctx, c.src, brokers, "k", "after")
		return strings.Contains(c.Log(), "replaces the records' timestamps")
	})
	c.put(ctx, c.src, brokers, "k", "last")
	c.WaitState(ctx, brokers, 1, "MIRRORING")
	c.RequireSame(ctx, c.Bootstrap(), c.src, brokers, 0)
}

// The second way to hold the cleaner works on Kafka, even for old records.
func (c *ruleCase) heldByLag(ctx context.Context) {
	at := c.Cluster.Bootstrap()
	for _, x := range []struct{ topic, lag string }{{"held", "9223372036854775807"}, {"held-not", "0"}} {
		_, err := c.to.CreateTopic(ctx, 1, 2, map[string]*string{
			"cleanup.policy":            new("compact"),
			"segment.ms":                new("1"),
			"min.cleanable.dirty.ratio": new("0.01"),
			"min.compaction.lag.ms":     &x.lag,
		}, x.topic)
		require.NoError(c.t, err)
		for age := range 4 {
			until(ctx, c.t, "the brokers know the topic", func() bool {
				_, err = content.Produce(ctx, at, x.topic, 0,
					content.Batch(time.Now().Add(time.Duration(age)*time.Hour-lastMonth).UnixMilli(), "k", "v"))
				return !errors.Is(err, kerr.UnknownTopicOrPartition) && !errors.Is(err, kerr.NotLeaderForPartition)
			})
			require.NoError(c.t, err)
		}
	}
	until(ctx, c.t, "the cleaner", func() bool { return c.records(ctx, at, "held-not") == 2 })
	require.Equal(c.t, 4, c.records(ctx, at, "held"))
}

func (c *ruleCase) switched(ctx context.Context, src *testkafka.Cluster) {
	const times, compacted = "switched-times", "switched-compacted"
	t := c.t
	c.create(ctx, times, 2, map[string]string{
		"retention.ms":                    "3600000",
		"message.timestamp.type":          "LogAppendTime",
		"compression.type":                "zstd",
		"message.timestamp.before.max.ms": "600000",
	})
	c.create(ctx, compacted, 1, map[string]string{
		"cleanup.policy":      "compact",
		"max.message.bytes":   "8388608",
		"delete.retention.ms": "999999999",
	})
	c.put(ctx, c.src, times, "k", "v")
	c.put(ctx, c.src, compacted, "k", "v")
	c.ReplaceConfig("500ms", "10m")
	c.AddFront("switched")
	c.Up()
	c.WaitSwitchable(ctx)
	require.NoError(t, content.SetConfig(ctx, c.src, times, "retention.ms", "2592000000"))
	until(ctx, t, "the new retention", func() bool { return c.own(ctx, c.from, times)["retention.ms"] == "2592000000" })
	want := map[string]map[string]string{times: c.own(ctx, c.from, times), compacted: c.own(ctx, c.from, compacted)}
	require.Contains(t, c.Switch(ctx), "Nothing is missing")
	for topic := range want {
		require.Equal(t, want[topic], c.own(ctx, c.to, topic), topic)
	}
	cl, err := kgo.NewClient(kgo.SeedBrokers(c.Front()), kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{times: {0: kgo.NewOffset().At(1)}}))
	require.NoError(t, err)
	defer cl.Close()
	require.NoError(t, cl.ProduceSync(ctx, &kgo.Record{Topic: times, Key: []byte("k"), Timestamp: time.UnixMilli(1000)}).FirstErr())
	got := cl.PollRecords(ctx, 1)
	require.NoError(t, got.Err())
	require.EqualValues(t, 1, got.Records()[0].Attrs.TimestampType(), "LogAppendTime")

	// It is an ordinary topic, and the way back carries what its users do.
	require.NoError(t, content.SetConfig(ctx, c.Front(), times, "cleanup.policy", "compact"))
	require.NoError(t, content.SetConfig(ctx, c.Front(), compacted, "cleanup.policy", "compact,delete"))
	c.remove(ctx, kadm.NewClient(cl), compacted, "delete.retention.ms")
	want[times]["cleanup.policy"], want[compacted]["cleanup.policy"] = "compact", "compact,delete"
	delete(want[compacted], "delete.retention.ms")
	back := e2e.NewSide(t, &binary, e2e.TwoInstallations, "back", src)
	back.AddMirror("back", c.Bootstrap(), []string{"switched.*"})
	back.Up()
	back.WaitState(ctx, times, 2, "MIRRORING")
	back.WaitState(ctx, compacted, 1, "MIRRORING")
	require.Equal(t, "CreateTime", c.own(ctx, c.from, times)["message.timestamp.type"])
	require.Len(t, back.RequireSame(ctx, back.Bootstrap(), c.Bootstrap(), times, 0), 2)
	back.Verb(ctx, nil, "stop", "--all")
	for topic := range want {
		require.Equal(t, want[topic], c.own(ctx, c.from, topic), topic)
	}
}

func (c *ruleCase) lost(ctx context.Context, src *testkafka.Cluster) {
	const topic = "lost"
	want := map[string]string{"message.timestamp.type": "LogAppendTime", "compression.type": "lz4", "max.message.bytes": "70000"}
	c.create(ctx, topic, 1, want)
	c.put(ctx, c.src, topic, "k", "v")
	c.Up()
	c.RequireSame(ctx, c.Bootstrap(), c.src, topic, 0)
	c.Kill9()
	for id := range src.Brokers() {
		require.NoError(c.t, src.Kill(id+1))
	}
	c.Up()
	c.CLI(ctx, "stop", "--topic", topic, "--now")
	c.WaitState(ctx, topic, 1, "STOPPED")
	require.Equal(c.t, want, c.own(ctx, c.to, topic))
}
