//go:build long

//test:part versions

package e2e_test

import (
	"context"
	"os/exec"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/test/await"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// The newest Kafka is the destination until a failover, and the source of the failback.
func TestNewestKafka(t *testing.T) {
	const topic, group = "new-codecs", "new-group"
	ctx := withTimeout(t, 3*time.Minute)
	topics := []string{topic, "new-transactions", "new-compacted"}
	a := testkafka.Start(t, testkafka.Options{Name: "a", Props: steady})
	b := testkafka.Start(t, testkafka.Options{Name: "b", Props: steady, Version: testkafka.NewestVersion})
	l := e2e.Prepare(t, &binary, e2e.Setup{
		Source:      a,
		Destination: b,
		Include:     []string{"new-.*", "born-.*"},
		Mirror:      []string{"groups: {interval: 1s}"},
	})
	fill := func(c *testkafka.Cluster, prefix string) {
		for _, name := range []string{"codecs", "transactions", "compacted"} {
			k, err := content.Get(name)
			require.NoError(t, err)
			require.NoError(t, k.Create(ctx, c, prefix+name))
		}
	}
	same := func(follower *testkafka.Cluster, topics []string) {
		for _, topic := range topics {
			l.WaitState(ctx, topic, 1, "MIRRORING")
			l.WaitPosition(ctx, topic, 0, end(ctx, t, l.Front(), topic))
			require.NotEmpty(t, l.RequireSame(ctx, l.ReadAddr(follower), l.Front(), topic, 0))
		}
	}
	fill(a, "new-")
	commitOffset(ctx, t, a.Bootstrap(), group, topic, 3, 0)
	l.Verb(ctx, nil, "check")
	l.Launch()
	everyAPIIsReviewed(ctx, t, b, l.CopyAddr())
	same(b, topics)
	l.WaitGroup(ctx, topic, group, "synced", 3)

	l.FailOver(ctx, e2e.Standby)
	next := end(ctx, t, a.Bootstrap(), topic)
	put(ctx, t, l.Front(), topic, next, "written on the newest")
	commitByTopicID(ctx, t, l.Front(), b, a, group, topic, next)
	// Its own Java client begins with a version of ApiVersions that the proxy doesn't offer.
	java, err := testkafka.Java(ctx, testkafka.NewestVersion, t.TempDir())
	require.NoError(t, err)
	out, err := exec.CommandContext(ctx, "java", append(java, "org.apache.kafka.tools.consumer.ConsoleConsumer",
		"--bootstrap-server", l.Front(),
		"--topic", topic, "--group", group, "--command-property", "group.protocol=consumer",
		"--max-messages", "1", "--timeout-ms", "60000")...).Output()
	require.NoError(t, err)
	require.Contains(t, string(out), "written on the newest")

	// A copy that began before the cleaner had run would rightly keep the records that the original loses then.
	l.Stop()
	fill(b, "born-")
	l.Launch()
	all := append(slices.Clone(topics), "born-codecs", "born-transactions", "born-compacted")
	l.FailBack(ctx)
	same(a, all)
	l.WaitGroup(ctx, topic, group, "synced", next+1)
	l.Switch(ctx, "--to", e2e.Primary)
	put(ctx, t, l.Front(), topic, next+1, "written after the failback")
	for _, other := range topics[1:] {
		appendNumbers(ctx, t, l.Front(), other, 0, 1)
	}
	same(b, topics)
	require.NotRegexp(t, `aligned.*live=true anew=true`, l.Log(), "nothing is copied anew")
}

// everyAPIIsReviewed fails if the brokers have a key or a version that the table neither offers nor hides on purpose.
func everyAPIIsReviewed(ctx context.Context, t *testing.T, c *testkafka.Cluster, proxy string) {
	newest := func(at string) map[int16]int16 {
		req := kmsg.NewPtrApiVersionsRequest()
		req.ClientSoftwareName, req.ClientSoftwareVersion = "test", "1"
		resp, err := req.RequestWith(ctx, franzAt(t, at))
		require.NoError(t, err)
		require.NoError(t, kerr.ErrorForCode(resp.ErrorCode))
		out := map[int16]int16{}
		for _, k := range resp.ApiKeys {
			out[k.ApiKey] = k.MaxVersion
		}
		return out
	}
	want := newest(c.Bootstrap())
	require.EqualValues(t, 5, want[protocol.KeyApiVersions])
	want[protocol.KeyApiVersions] = 4
	for key := range want {
		api, ok := protocol.LookupAPI(key)
		require.True(t, ok, "API key %d", key)
		if !api.Advertised() {
			delete(want, key)
		}
	}
	require.Equal(t, want, newest(proxy))
}

// commitByTopicID commits an offset in a transaction, under the id that the topic has at its former source (KIP-1319).
func commitByTopicID(ctx context.Context, t *testing.T, front string, at, former *testkafka.Cluster, group, topic string, offset int64) {
	topics, err := adminOf(t, former).ListTopics(ctx, topic)
	require.NoError(t, err)
	id := [16]byte(topics[topic].ID)
	cl := franzAt(t, front, kgo.TransactionalID("by-id"))
	req := kmsg.NewPtrTxnOffsetCommitRequest()
	req.TransactionalID, req.Group = "by-id", group
	req.ProducerID, req.ProducerEpoch, err = cl.ProducerID(ctx)
	require.NoError(t, err)
	req.Topics = []kmsg.TxnOffsetCommitRequestTopic{
		{TopicID: id, Partitions: []kmsg.TxnOffsetCommitRequestTopicPartition{{Offset: offset, LeaderEpoch: -1}}},
	}
	resp, err := req.RequestWith(ctx, cl.Broker(1))
	require.NoError(t, err)
	require.EqualValues(t, 6, resp.Version)
	require.Equal(t, id, resp.Topics[0].TopicID)
	require.NoError(t, kerr.ErrorForCode(resp.Topics[0].Partitions[0].ErrorCode))
	ended, err := (&kmsg.EndTxnRequest{
		TransactionalID: "by-id",
		ProducerID:      req.ProducerID,
		ProducerEpoch:   req.ProducerEpoch,
		Commit:          true,
	}).RequestWith(ctx, cl.Broker(1))
	require.NoError(t, err)
	require.NoError(t, kerr.ErrorForCode(ended.ErrorCode))
	await.Poll{Every: 100 * time.Millisecond}.Until(ctx, t, "the offset is committed", func() bool {
		got, _ := committedOffset(ctx, t, at.Bootstrap(), group, topic)
		return got == offset
	})
}
