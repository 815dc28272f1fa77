//go:build long

package e2e_test

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/clients"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

type servingBroker struct{ atomic.Int32 }

func (s *servingBroker) OnFetchBatchRead(b kgo.BrokerMetadata, _ string, _ int32, _ kgo.FetchBatchMetrics) {
	s.Store(b.NodeID)
}

// Clients with client.rack read a mirror topic from the replica in their rack (KIP-392), and from the leader where a
// follower can't answer.
func TestReadersOfAFollower(t *testing.T) {
	const topic = "near"
	ctx, src := withTimeout(t, 2*time.Minute), kafka.Source(t)
	dst := testkafka.Start(t, testkafka.Options{Name: "destination", Brokers: 2, Props: map[string]string{
		"replica.selector.class": "org.apache.kafka.common.replica.RackAwareReplicaSelector", "broker.rack": "rack1",
		"replica.lag.time.max.ms": "30000", "broker.session.timeout.ms": "9000",
	}})
	require.NoError(t, dst.Stop(2))
	props, err := os.ReadFile(dst.PropsFile(2))
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(dst.PropsFile(2), append(props, "\nbroker.rack=rack2\n"...), 0o600))
	require.NoError(t, dst.StartBroker(ctx, 2))

	require.NoError(t, content.CreateTopic(ctx, src.Bootstrap(), topic, 1, nil))
	for range 10 {
		appendBatch(ctx, t, src.Bootstrap(), topic, "a=1", "b=2")
	}
	l := e2e.Start(t, &binary, e2e.Setup{Source: src, Destination: dst, Include: []string{topic}, Mirror: []string{"replication_factor: 2"}})
	l.WaitCaughtUp(ctx, topic, 1)
	md, err := kadm.NewClient(franzAt(t, dst.Bootstrap())).Metadata(ctx, topic)
	require.NoError(t, err)
	follower := 3 - md.Topics[topic].Partitions[0].Leader
	rack := fmt.Sprint("rack", follower)
	everyClient := func() {
		for _, r := range clients.Readers()[:2] { // Java and librdkafka
			l.CompareClient(ctx, r, clients.Read{Topic: topic, Set: map[string]string{"client.rack": rack}}, l.SourceRecs(ctx, topic, 0))
		}
	}
	everyClient()
	var from servingBroker
	cl := franzAt(t, l.Bootstrap(), kgo.Rack(rack), kgo.WithHooks(&from), startingAt(topic, 5))
	wantOffsets(ctx, t, cl, 5, 20)
	require.Equal(t, follower, from.Load())

	// The log ends in a marker. Only the leader can take readers over that hole.
	w := franzAt(t, src.Bootstrap(), kgo.TransactionalID(topic))
	require.NoError(t, w.BeginTransaction())
	require.NoError(t, w.ProduceSync(ctx, &kgo.Record{Topic: topic, Value: []byte("v")}).FirstErr())
	require.NoError(t, w.EndTransaction(ctx, kgo.TryCommit))
	wantOffsets(ctx, t, cl, 20, 21)
	require.Equal(t, follower, from.Load())
	l.WaitPosition(ctx, topic, 0, 22)
	l.Verb(ctx, nil, "stop", "--mirror", "dc1", "--all")
	everyClient()
	appendBatch(ctx, t, l.Bootstrap(), topic, "c=3")
	wantOffsets(ctx, t, cl, 22, 23)
}

// A destination whose remote reads are over their quota answers without records (KIP-405).
func TestReadersOfATieredTopic(t *testing.T) {
	const topic = "tiered"
	ctx, src := withTimeout(t, 2*time.Minute), kafka.Source(t)
	dst := tieredCluster(ctx, t, "destination", map[string]string{
		// Each remote read uses up the quota for about two seconds.
		"remote.log.manager.fetch.max.bytes.per.second": "1", "remote.log.manager.fetch.quota.window.num": "2",
	})
	require.NoError(t, content.CreateTopic(ctx, src.Bootstrap(), topic, 1, nil))
	for range 20 {
		appendBatch(ctx, t, src.Bootstrap(), topic, "a=1", "b=2")
	}
	l := e2e.Start(t, &binary, e2e.Setup{Source: src, Destination: dst, Include: []string{topic}, Mirror: []string{"merge_small_batches: false"}})
	l.WaitCaughtUp(ctx, topic, 1)
	l.Stop()
	require.NoError(t, content.DeleteRecords(ctx, dst.Bootstrap(), topic, 0, 10))
	for _, kv := range [][2]string{{"remote.storage.enable", "true"}, {"local.retention.ms", "1"}} {
		require.NoError(t, content.SetConfig(ctx, dst.Bootstrap(), topic, kv[0], kv[1]))
	}
	awaitRemote(ctx, t, dst, topic, 40)
	direct, _, err := oracle.DialLeader(ctx, dst.Bootstrap(), topic, 0)
	require.NoError(t, err)
	defer direct.Close()
	exhaust := func() {
		require.Eventually(t, func() bool {
			a, err := oracle.Fetch(ctx, direct, topic, 0, 10, oracle.ReadUncommitted)
			return err == nil && a.ErrorCode == 0 && len(a.RecordBatches) == 0
		}, time.Minute, time.Millisecond, "the broker holds records back")
	}

	exhaust()
	l.Launch() // recovery reads the log's end from remote storage
	appendBatch(ctx, t, src.Bootstrap(), topic, "c=3")
	l.WaitPosition(ctx, topic, 0, 41)
	end, err := oracle.ListOffset(ctx, dst.Bootstrap(), topic, 0, oracle.ReadUncommitted, -1)
	require.NoError(t, err)
	require.EqualValues(t, 41, end.Offset, "nothing was mirrored twice")
	for _, timestamp := range []int64{-2, 1} {
		exhaust()
		got, err := oracle.ListOffset(ctx, l.Bootstrap(), topic, 0, oracle.ReadUncommitted, timestamp)
		require.NoError(t, err)
		require.EqualValues(t, 10, got.Offset, timestamp)
	}
	exhaust()
	wantOffsets(ctx, t, franzAt(t, l.Bootstrap(), startingAt(topic, 25), kgo.ConsumeResetOffset(kgo.NoResetOffset())), 25, 41)
}

// The destination loses its disks and comes back empty at its address: first with the same cluster id, then with another.
func TestDestinationComesBackEmpty(t *testing.T) {
	const topic = "replaced"
	ctx, src, dst := withTimeout(t, 2*time.Minute), kafka.Source(t), destination(t, 1)
	require.NoError(t, content.CreateTopic(ctx, src.Bootstrap(), topic, 1, nil))
	appendBatch(ctx, t, src.Bootstrap(), topic, "a=1", "b=2")
	l := e2e.Start(t, &binary, e2e.Setup{Source: src, Destination: dst, Include: []string{topic}})
	l.WaitCaughtUp(ctx, topic, 1)
	for i, line := range []string{"", "cluster.id=YW5vdGhlci1jbHVzdGVyIQ"} {
		require.NoError(t, dst.Kill(1))
		files, err := os.ReadDir(dst.LogDir(1))
		require.NoError(t, err)
		for _, f := range files {
			switch path := filepath.Join(dst.LogDir(1), f.Name()); f.Name() {
			case "bootstrap.checkpoint":
			case "meta.properties":
				meta, err := os.ReadFile(path)
				require.NoError(t, err)
				require.NoError(t, os.WriteFile(path, append(meta, "\n"+line...), 0o600))
			default:
				require.NoError(t, os.RemoveAll(path))
			}
		}
		require.NoError(t, dst.StartBroker(ctx, 1))
		began := time.Now()
		appendBatch(ctx, t, src.Bootstrap(), topic, "c=3")
		l.WaitCaughtUp(ctx, topic, 1)
		t.Logf("mirrored again after %v", time.Since(began))
		require.Len(t, l.CompareRaw(ctx, topic, 0), 3+i)
		require.Equal(t, i+1, strings.Count(l.Log(), "the destination became another cluster"))
		out, _ := l.CLI(ctx, "status")
		require.Contains(t, out, "the destination became another cluster")
	}
}

// Static franz-go members of new groups get the first records of new, ordinary topics, while the set of mirror topics
// keeps changing. A member that follows one with another instance id waits for that one's session, with or without
// the proxy, because a static member does not leave its group when it closes.
func TestStaticMembersGetTheirFirstRecords(t *testing.T) {
	ctx, src, dst := withTimeout(t, 2*time.Minute), kafka.Source(t), destination(t, 1)
	l := e2e.Start(t, &binary, e2e.Setup{Source: src, Destination: dst, Include: []string{"churn-.*"}})
	first := func(addr, topic, group, instance string) (time.Duration, error) {
		began := time.Now()
		cl, err := kgo.NewClient(kgo.SeedBrokers(addr), kgo.ConsumeTopics(topic), kgo.ConsumerGroup(group), kgo.InstanceID(instance), kgo.DisableAutoCommit())
		if err != nil {
			return 0, err
		}
		defer cl.Close()
		err = cl.PollFetches(ctx).Err()
		return time.Since(began), err
	}
	var mu sync.Mutex
	var waits []time.Duration
	var g errgroup.Group
	g.SetLimit(32)
	for i := range 60 {
		topic := fmt.Sprint("static-", i)
		require.NoError(t, content.CreateTopic(ctx, src.Bootstrap(), fmt.Sprint("churn-", i), 1, nil))
		require.NoError(t, content.CreateTopic(ctx, l.Bootstrap(), topic, 2, nil))
		for j := range 16 {
			g.Go(func() error {
				for range 2 { // the second is a restart of the first
					d, err := first(l.Bootstrap(), topic, fmt.Sprint(topic, "-", j), "one")
					if err != nil {
						return err
					}
					mu.Lock()
					waits = append(waits, d)
					mu.Unlock()
				}
				return nil
			})
		}
		appendBatch(ctx, t, l.Bootstrap(), topic, "k=v")
	}
	require.NoError(t, g.Wait())
	slices.Sort(waits)
	t.Logf("%d members: median wait %v, longest %v", len(waits), waits[len(waits)/2], waits[len(waits)-1])

	for way, addr := range map[string]string{"proxy": l.Bootstrap(), "direct": dst.Bootstrap()} {
		g.Go(func() error {
			if _, err := first(addr, "static-0", way, "one"); err != nil {
				return err
			}
			d, err := first(addr, "static-0", way, "two")
			t.Logf("%s: a member with another instance id waited %v", way, d)
			return err
		})
	}
	require.NoError(t, g.Wait())
}
