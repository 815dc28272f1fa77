//go:build long

//test:part brokers

package e2e_test

import (
	"context"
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
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/clients"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
	"github.com/lockstep-kafka/lockstep/protocol"
)

func franzAt(t *testing.T, bootstrap string, opts ...kgo.Opt) *kgo.Client {
	t.Helper()
	cl, err := kgo.NewClient(append(opts, kgo.SeedBrokers(strings.Split(bootstrap, ",")...))...)
	require.NoError(t, err)
	t.Cleanup(cl.Close)
	return cl
}

// appendBatch writes one batch of records "key=value" to partition 0.
func appendBatch(ctx context.Context, t *testing.T, bootstrap, topic string, kvs ...string) {
	t.Helper()
	_, err := content.Produce(ctx, bootstrap, topic, 0, content.BatchOf(0, time.Now().UnixMilli(), 0, kvs...))
	require.NoError(t, err)
}

// wantOffsets polls until it has the offsets [from, to), in order and without an error.
func wantOffsets(ctx context.Context, t *testing.T, cl *kgo.Client, from, to int64) {
	t.Helper()
	for from < to {
		fs := cl.PollRecords(ctx, int(to-from))
		require.NoError(t, fs.Err(), "at offset %d", from)
		for _, r := range fs.Records() {
			require.Equal(t, from, r.Offset)
			from++
		}
	}
}

func startingAt(topic string, offset int64) kgo.Opt {
	return kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{topic: {0: kgo.NewOffset().At(offset)}})
}

// limitClient gives a client id a quota until the test ends.
func limitClient(ctx context.Context, t *testing.T, c *testkafka.Cluster, id, quota string, value float64) {
	t.Helper()
	adm := kadm.NewClient(franzAt(t, c.Bootstrap()))
	alter := func(remove bool) {
		got, err := adm.AlterClientQuotas(context.WithoutCancel(ctx), []kadm.AlterClientQuotaEntry{{
			Entity: kadm.ClientQuotaEntity{{Type: "client-id", Name: &id}},
			Ops:    []kadm.AlterClientQuotaOp{{Key: quota, Value: value, Remove: remove}},
		}})
		require.NoError(t, err)
		require.NoError(t, got[0].Err)
	}
	alter(false)
	t.Cleanup(func() { alter(true) })
}

type throttleCount struct{ atomic.Int64 }

func (c *throttleCount) OnBrokerThrottle(kgo.BrokerMetadata, time.Duration, bool) { c.Add(1) }

// Stock brokers throttle, clean and end logs in ways that must not stop a reader.
func TestReadersOutlastTheBroker(t *testing.T) {
	short := map[string]string{"quota.window.num": "2"} // so that a quota bites after one second, not ten
	src := testkafka.Start(t, testkafka.Options{Name: "source", Props: short})
	dst := testkafka.Start(t, testkafka.Options{Name: "destination", Props: short})
	l := e2e.Start(t, &binary, e2e.Setup{
		Ahead:       true,
		Source:      src,
		Destination: dst,
		Include:     []string{"quota", "marker"},
		Mirror:      []string{"min_compaction_lag: 1ms", "merge_small_batches: false"},
	})

	t.Run("quotas", func(t *testing.T) {
		ctx, l := withTimeout(t, time.Minute), l.For(t)
		limitClient(ctx, t, src, "lockstep", "consumer_byte_rate", 200_000)
		limitClient(ctx, t, dst, "lockstep", "producer_byte_rate", 150_000)
		limitClient(ctx, t, dst, "lockstep-ledger", "consumer_byte_rate", 5_000) // about what an idle ledger takes
		limitClient(ctx, t, dst, "limited", "consumer_byte_rate", 200_000)
		require.NoError(t, content.CreateTopic(ctx, src.Bootstrap(), "quota", 1, nil))
		for range 20 {
			appendBatch(ctx, t, src.Bootstrap(), "quota", "k="+strings.Repeat("x", 40_000))
		}
		l.WaitCaughtUp(ctx, "quota", 1)
		l.CompareRaw(ctx, "quota", 0)
		var throttles throttleCount
		for from := int64(9); from < 12 || throttles.Load() == 0; from++ { // each new reader needs a look-up
			cl := franzAt(t, l.Bootstrap(), kgo.ClientID("limited"), kgo.WithHooks(&throttles), startingAt("quota", from%20))
			wantOffsets(ctx, t, cl, from%20, 20)
			cl.Close()
		}
		_, metrics, err := l.Get(ctx, "/metrics")
		require.NoError(t, err)
		require.NotContains(t, metrics, `"nonsense"`)
	})

	t.Run("final marker", func(t *testing.T) {
		ctx, l := withTimeout(t, time.Minute), l.For(t)
		require.NoError(t, content.CreateTopic(ctx, src.Bootstrap(), "marker", 1, nil))
		w := franzAt(t, src.Bootstrap(), kgo.TransactionalID("marker"))
		require.NoError(t, w.BeginTransaction())
		require.NoError(t, w.ProduceSync(ctx, &kgo.Record{Topic: "marker", Value: []byte("v")}).FirstErr())
		require.NoError(t, w.EndTransaction(ctx, kgo.TryCommit))
		l.WaitPosition(ctx, "marker", 0, 2)
		l.Verb(ctx, nil, "stop", "--mirror", "dc1", "--topic", "marker")
		require.EqualValues(t, 2, l.WaitState(ctx, "marker", 1, "STOPPED")[0].LMO)
		c, err := (&kconn.Dialer{}).Init().Dial(ctx, l.BrokerAddr(1))
		require.NoError(t, err)
		defer c.Close()
		for offset := range int64(2) {
			part := kmsg.NewFetchRequestTopicPartition()
			part.FetchOffset, part.PartitionMaxBytes = offset, 1<<20
			q := kmsg.NewPtrFetchRequest()
			q.Version = 12
			q.MinBytes = 1
			q.MaxWaitMillis = 600_000 // far beyond the connection's timeout
			q.Topics = []kmsg.FetchRequestTopic{{Topic: "marker", Partitions: []kmsg.FetchRequestTopicPartition{part}}}
			began := time.Now()
			resp, err := q.RequestWith(ctx, c)
			require.NoError(t, err)
			t.Logf("the Fetch at offset %d took %v", offset, time.Since(began))
			b, _, err := protocol.NextBatch(resp.Topics[0].Partitions[0].RecordBatches)
			require.NoError(t, err)
			require.Equal(t, offset+1, b.NextOffset())
		}
	})

	t.Run("emptied batch", func(t *testing.T) {
		const topic = "emptied"
		ctx, l := withTimeout(t, time.Minute), l.For(t)
		require.NoError(t, content.CreateTopic(ctx, src.Bootstrap(), topic, 1, map[string]string{
			"cleanup.policy": "compact", "segment.ms": "100", "min.cleanable.dirty.ratio": "0.0001", "delete.retention.ms": "1",
		}))
		cleaned := func(c *testkafka.Cluster, records int32) {
			t.Helper()
			var got []oracle.Batch
			for !slices.ContainsFunc(got, func(b oracle.Batch) bool { return b.Base == 0 && b.Count == records }) {
				require.NoError(t, ctx.Err(), fmt.Sprint(got))
				time.Sleep(100 * time.Millisecond)
				if now, err := oracle.Batches(ctx, c.Bootstrap(), topic, 0); err == nil {
					got = now
				}
			}
		}
		// The source's cleaner leaves a tombstone behind a hole, so the mirror renumbers the batch.
		appendBatch(ctx, t, src.Bootstrap(), topic, "a=1", "a=2", "a=null")
		time.Sleep(200 * time.Millisecond) // longer than segment.ms
		appendBatch(ctx, t, src.Bootstrap(), topic, "b=1")
		cleaned(src, 1)
		// The batch keeps its delete horizon, so the destination's first round removes the tombstone.
		require.NoError(t, content.SetConfig(ctx, src.Bootstrap(), topic, "delete.retention.ms", "86400000"))
		l.Reconfigure(func(s *e2e.Setup) { s.Include = append(s.Include, topic) })
		l.Reload()
		l.WaitCaughtUp(ctx, topic, 1)
		cleaned(dst, 0)
		want := l.SourceRecs(ctx, topic, 0)
		want = want[len(want)-1:]
		for _, r := range clients.Readers() {
			l.CompareClient(ctx, r, clients.Read{Topic: topic}, want)
		}
		// A write past Lockstep makes the failover copy the whole log, with the emptied batch in it.
		l.Verb(ctx, nil, "pause", "--mirror", "dc1", "--topic", topic)
		_, err := content.Produce(ctx, dst.Bootstrap(), topic, 0, content.Batch(want[0].Timestamp, "foreign", "1"))
		require.NoError(t, err)
		l.Verb(ctx, nil, "stop", "--mirror", "dc1", "--topic", topic, "--now") // a catch-up would copy from the source
		require.EqualValues(t, 4, l.WaitState(ctx, topic, 1, "STOPPED")[0].LMO)
		wantOffsets(ctx, t, franzAt(t, l.Bootstrap(), startingAt(topic, 0)), 3, 4)
	})
}

type servingBroker struct{ atomic.Int32 }

func (s *servingBroker) OnFetchBatchRead(b kgo.BrokerMetadata, _ string, _ int32, _ kgo.FetchBatchMetrics) {
	s.Store(b.NodeID)
}

// Clients with client.rack read a mirror topic from the replica in their rack (KIP-392), and from the leader where a follower can't
// respond.
func TestReadersOfAFollower(t *testing.T) {
	const topic = "near"
	ctx, src := withTimeout(t, 2*time.Minute), sharedSource(t)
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
	l := e2e.Start(t, &binary, e2e.Setup{
		Ahead:       true,
		Source:      src,
		Destination: dst,
		Include:     []string{topic},
		Mirror:      []string{"replication_factor: 2"},
	})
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
	l.FailOver(ctx, e2e.Standby)
	everyClient()
	appendBatch(ctx, t, l.Bootstrap(), topic, "c=3")
	wantOffsets(ctx, t, cl, 22, 23)
}

// A destination whose remote reads are over their quota responds without records (KIP-405).
func TestReadersOfATieredTopic(t *testing.T) {
	const topic = "tiered"
	ctx, src := withTimeout(t, 2*time.Minute), sharedSource(t)
	dst := tieredCluster(ctx, t, "destination", map[string]string{
		// Each remote read uses up the quota for about two seconds.
		"remote.log.manager.fetch.max.bytes.per.second": "1", "remote.log.manager.fetch.quota.window.num": "2",
	})
	require.NoError(t, content.CreateTopic(ctx, src.Bootstrap(), topic, 1, nil))
	for range 20 {
		appendBatch(ctx, t, src.Bootstrap(), topic, "a=1", "b=2")
	}
	l := e2e.Start(t, &binary, e2e.Setup{
		Ahead:       true,
		Source:      src,
		Destination: dst,
		Include:     []string{topic},
		Mirror:      []string{"merge_small_batches: false"},
	})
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
	ctx := withTimeout(t, 2*time.Minute)
	src := sharedSource(t)
	dst := destination(t, 1)
	require.NoError(t, content.CreateTopic(ctx, src.Bootstrap(), topic, 1, nil))
	appendBatch(ctx, t, src.Bootstrap(), topic, "a=1", "b=2")
	l := e2e.Start(t, &binary, e2e.Setup{Source: src, Destination: dst, Include: []string{topic}})
	l.WaitCaughtUp(ctx, topic, 1)
	for i, line := range []string{"", "cluster.id=YW5vdGhlci1jbHVzdGVyIQ"} {
		require.NoError(t, dst.Kill(1))
		files, err := os.ReadDir(dst.LogDir(1))
		require.NoError(t, err)
		for _, f := range files {
			path := filepath.Join(dst.LogDir(1), f.Name())
			switch f.Name() {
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
		l.WaitPosition(ctx, topic, 0, int64(3+i))
		l.RestartReadProxies()
		l.WaitCaughtUp(ctx, topic, 1)
		t.Logf("mirrored again after %v", time.Since(began))
		require.Len(t, l.CompareRaw(ctx, topic, 0), 3+i)
		require.Equal(t, i+1, strings.Count(l.Log(), "the destination became another cluster"))
		out, _ := l.CLI(ctx, "status", "--wide")
		require.Contains(t, out, "cluster standby became another cluster")
	}
}

// Static franz-go members of new groups get the first records of new, ordinary topics, while the set of mirror topics
// keeps changing. A member that follows one with another instance id waits for that one's session, with or without
// the proxy, because a static member does not leave its group when it closes.
func TestStaticMembersGetTheirFirstRecords(t *testing.T) {
	ctx := withTimeout(t, 2*time.Minute)
	src := sharedSource(t)
	dst := destination(t, 1)
	l := e2e.Start(t, &binary, e2e.Setup{Ahead: true, Source: src, Destination: dst, Include: []string{"churn-.*"}})
	first := func(addr, topic, group, instance string) (time.Duration, error) {
		began := time.Now()
		cl, err := kgo.NewClient(kgo.SeedBrokers(addr), kgo.ConsumeTopics(topic),
			kgo.ConsumerGroup(group), kgo.InstanceID(instance), kgo.DisableAutoCommit())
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
