//go:build kafka

package e2e_test

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

const exampleTopic = "example"

// elect moves the leader of a topic's partition 0 from one replica to the other: exactly one leader epoch more.
func elect(ctx context.Context, t *testing.T, c *testkafka.Cluster, topic string) {
	t.Helper()
	cl, err := kgo.NewClient(kgo.SeedBrokers(c.Seeds()...), kgo.MetadataMinAge(50*time.Millisecond))
	require.NoError(t, err)
	defer cl.Close()
	adm := kadm.NewClient(cl)
	was, err := oracle.Lookup(ctx, c.Bootstrap(), topic, 0)
	require.NoError(t, err)
	other := was.Leader%int32(c.Brokers()) + 1
	var req kadm.AlterPartitionAssignmentsReq
	req.Assign(topic, 0, []int32{other, was.Leader})
	resp, err := adm.AlterPartitionAssignments(ctx, req)
	require.NoError(t, err)
	require.NoError(t, resp.Error())
	set := kadm.TopicsSet{}
	set.Add(topic, 0)
	require.Eventually(t, func() bool {
		_, err := adm.ElectLeaders(ctx, kadm.ElectPreferredReplica, set)
		if err != nil {
			return false
		}
		now, err := oracle.Lookup(ctx, c.Bootstrap(), topic, 0)
		return err == nil && now.Leader == other
	}, 30*time.Second, 100*time.Millisecond)
	now, err := oracle.Lookup(ctx, c.Bootstrap(), topic, 0)
	require.NoError(t, err)
	require.Equal(t, was.Epoch+1, now.Epoch, "an election of the preferred replica is one leader epoch")
}

// replicated creates a topic with a replica on both brokers. The records' timestamps are of 2023: no retention.
func replicated(ctx context.Context, t *testing.T, c *testkafka.Cluster, topic string) {
	t.Helper()
	cl, err := kgo.NewClient(kgo.SeedBrokers(c.Seeds()...))
	require.NoError(t, err)
	defer cl.Close()
	_, err = kadm.NewClient(cl).CreateTopic(ctx, 1, 2, map[string]*string{"retention.ms": kadm.StringPtr("-1")}, topic)
	require.NoError(t, err)
	require.NoError(t, content.WaitLeader(ctx, c.Bootstrap(), topic, 0, func(p oracle.Partition) bool { return p.Addr != "" }))
}

// steady is for brokers whose leaders change only when the test says so. One that is slow for some seconds is not taken for
// dead, and no leader returns to its preferred replica. Either would cost a leader epoch that exact numbers don't have.
var steady = map[string]string{
	"broker.session.timeout.ms":    "30000",
	"replica.lag.time.max.ms":      "30000",
	"auto.leader.rebalance.enable": "false",
}

// TestFailback is E2 and E3 with their exact numbers, on real clusters.
func TestFailback(t *testing.T) {
	ctx := withTimeout(t, 6*time.Minute)
	a, b, l := twoClusters(ctx, t, "bump_step: 1")
	put(ctx, t, a.Bootstrap(), exampleTopic, 0, "a0")
	elect(ctx, t, a, exampleTopic)
	put(ctx, t, a.Bootstrap(), exampleTopic, 1, "a1")
	l.Launch()
	follows(ctx, l, b)
	require.Equal(t, "0(0) a0, 1(1) a1", log(ctx, t, l.ReadAddr(b), exampleTopic))

	// E2: failover to B, which writes 2(2) 3(3); A has 2(1), which was never mirrored.
	p := failOver(ctx, t, l, e2e.Standby, exampleTopic)
	require.Equal(t, []int64{1, 2}, []int64{int64(p.LME), p.LMO})
	require.EqualValues(t, 2, p.Left.Offset)
	require.EqualValues(t, 1, p.Left.Epoch)
	require.EqualValues(t, 2, p.Left.SourceEnd)
	put(ctx, t, l.Front(), exampleTopic, 2, "b2")
	elect(ctx, t, b, exampleTopic)
	put(ctx, t, l.Front(), exampleTopic, 3, "b3")
	require.Equal(t, "0(0) a0, 1(1) a1, 2(2) b2, 3(3) b3", log(ctx, t, l.Front(), exampleTopic))
	put(ctx, t, a.Bootstrap(), exampleTopic, 2, "lost2")
	l.FailBack(ctx)
	follows(ctx, l, a)
	require.Equal(t, "0(0) a0, 1(1) a1, 2(2) b2, 3(3) b3", log(ctx, t, l.ReadAddr(a), exampleTopic))
	require.Equal(t, []string{"2(1) lost2"}, exported(ctx, t, l))

	// E3: failover to A, which writes 4(4); B has 4(3), which A never saw.
	p = failOver(ctx, t, l, e2e.Primary, exampleTopic)
	require.Equal(t, []int64{3, 4}, []int64{int64(p.LME), p.LMO})
	put(ctx, t, l.Front(), exampleTopic, 4, "a4")
	put(ctx, t, b.Bootstrap(), exampleTopic, 4, "lost4")
	require.Equal(t, "0(0) a0, 1(1) a1, 2(2) b2, 3(3) b3, 4(4) a4", log(ctx, t, l.Front(), exampleTopic))
	l.FailBack(ctx)
	follows(ctx, l, b)
	require.Equal(t, "0(0) a0, 1(1) a1, 2(2) b2, 3(3) b3, 4(4) a4", log(ctx, t, l.ReadAddr(b), exampleTopic))
	require.Equal(t, []string{"4(3) lost4"}, exported(ctx, t, l))
	require.NotContains(t, l.Log(), "ULE_RECOVERY")
}

// steadyPair starts two clusters of two brokers.
func steadyPair(t *testing.T) (a, b *testkafka.Cluster) {
	t.Helper()
	return testkafka.Start(t, testkafka.Options{Name: e2e.Primary, Brokers: 2, Props: steady}),
		testkafka.Start(t, testkafka.Options{Name: e2e.Standby, Brokers: 2, Props: steady})
}

// twoClusters starts such a pair, of which the first has the example topic, and prepares a Lockstep.
func twoClusters(ctx context.Context, t *testing.T, mirror ...string) (a, b *testkafka.Cluster, l *e2e.Lockstep) {
	t.Helper()
	a, b = steadyPair(t)
	replicated(ctx, t, a, exampleTopic)
	return a, b, e2e.Prepare(t, &binary, e2e.Setup{
		Source:      a,
		Destination: b,
		Include:     []string{exampleTopic},
		Mirror:      mirror,
		Limits:      []string{"drain_timeout: 1s"},
	})
}

// follows waits until the cluster without clients mirrors the example topic, and has what the front shows.
func follows(ctx context.Context, l *e2e.Lockstep, c *testkafka.Cluster) {
	l.WaitState(ctx, exampleTopic, 1, "MIRRORING")
	l.RequireSame(ctx, l.ReadAddr(c), l.Front(), exampleTopic, 0)
}

// failOver moves the clients as if the other cluster were lost, and returns what has become of a topic's only partition.
func failOver(ctx context.Context, t *testing.T, l *e2e.Lockstep, to, topic string) e2e.PartitionStatus {
	t.Helper()
	l.FailOver(ctx, to)
	got := l.DescribeAt(ctx, to, topic)
	require.Len(t, got, 1)
	require.Equal(t, "STOPPED", got[0].State)
	return got[0]
}

// exported is what `lockstep diverged export` gives for the example topic, as "offset(epoch) value".
func exported(ctx context.Context, t *testing.T, l *e2e.Lockstep) []string {
	t.Helper()
	text, code := l.CLI(ctx, "diverged", "export", "--topic", exampleTopic)
	require.Zero(t, code)
	var out []string
	for line := range strings.Lines(text) {
		var r struct {
			Offset    int64  `json:"offset"`
			Epoch     int32  `json:"epoch"`
			Timestamp int64  `json:"timestamp"`
			Value     []byte `json:"value"`
		}
		require.NoError(t, json.Unmarshal([]byte(line), &r))
		require.Equal(t, 1_700_000_000_000+r.Offset, r.Timestamp)
		out = append(out, fmt.Sprintf("%d(%d) %s", r.Offset, r.Epoch, r.Value))
	}
	return out
}
