//go:build long

//test:part failover

package e2e_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/clients"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

const (
	lifeTopic      = "life"
	lifePartitions = 2
)

// writers write through a proxy until stopped: an idempotent producer and a transactional one that aborts now and
// then. What they were told is there is remembered.
type writers struct {
	cancel context.CancelFunc
	wg     sync.WaitGroup
	mu     sync.Mutex
	acked  map[string]string // "partition/offset" -> value, of the idempotent one
	err    error
}

func write(ctx context.Context, t *testing.T, bootstrap, name string) *writers {
	t.Helper()
	wctx, cancel := context.WithCancel(ctx)
	w := &writers{cancel: cancel, acked: map[string]string{}}
	common := []kgo.Opt{
		kgo.SeedBrokers(bootstrap), kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerLinger(5 * time.Millisecond),
		kgo.MetadataMinAge(100 * time.Millisecond), kgo.RecordDeliveryTimeout(60 * time.Second),
	}
	plain, err := kgo.NewClient(common...)
	require.NoError(t, err)
	txn, err := kgo.NewClient(append(common, kgo.TransactionalID("life-"+name), kgo.TransactionTimeout(30*time.Second))...)
	require.NoError(t, err)
	w.wg.Go(func() { w.fail(w.plain(wctx, plain, name)); plain.Close() })
	w.wg.Go(func() { w.fail(w.transactions(wctx, txn, name)); txn.Close() })
	t.Cleanup(func() { cancel(); w.wg.Wait() })
	return w
}

func (w *writers) fail(err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.err = errors.Join(w.err, err)
}

func (w *writers) plain(ctx context.Context, cl *kgo.Client, name string) error {
	for i := 0; ctx.Err() == nil; i++ {
		var rs []*kgo.Record
		for p := range int32(lifePartitions) {
			rs = append(rs, &kgo.Record{Topic: lifeTopic, Partition: p, Key: []byte("plain"), Value: fmt.Appendf(nil, "%s %d", name, i)})
		}
		for _, r := range cl.ProduceSync(context.WithoutCancel(ctx), rs...) {
			if r.Err != nil {
				return fmt.Errorf("%s: record %d: %w", name, i, r.Err)
			}
			w.mu.Lock()
			w.acked[fmt.Sprintf("%d/%d", r.Record.Partition, r.Record.Offset)] = string(r.Record.Value)
			w.mu.Unlock()
		}
		backoff.Sleep(ctx, 10*time.Millisecond)
	}
	return nil
}

func (w *writers) transactions(ctx context.Context, cl *kgo.Client, name string) error {
	for i := 0; ctx.Err() == nil; i++ {
		if err := cl.BeginTransaction(); err != nil {
			return err
		}
		how := kgo.TryCommit
		if i%3 == 0 {
			how = kgo.TryAbort
		}
		live := context.WithoutCancel(ctx)
		for p := range int32(lifePartitions) {
			r := &kgo.Record{
				Topic:     lifeTopic,
				Partition: p,
				Key:       []byte("txn"),
				Value:     fmt.Appendf(nil, "%s txn %d commit=%v", name, i, how),
			}
			if err := cl.ProduceSync(live, r).FirstErr(); err != nil {
				return fmt.Errorf("%s: transaction %d: %w", name, i, err)
			}
		}
		if err := cl.EndTransaction(live, how); err != nil {
			return fmt.Errorf("%s: end of transaction %d: %w", name, i, err)
		}
		backoff.Sleep(ctx, 50*time.Millisecond)
	}
	return nil
}

func (w *writers) stop(t *testing.T) map[string]string {
	t.Helper()
	w.cancel()
	w.wg.Wait()
	require.NoError(t, w.err)
	return w.acked
}

// group is a Java consumer group that reads through proxies, one after the other, and commits.
type group struct {
	t    *testing.T
	seen map[string]string // "partition/offset" -> value
	next map[int32]int64
}

// read goes on from the group's commits for some seconds; every offset is read once, and in order.
func (g *group) read(ctx context.Context, bootstrap string) {
	g.t.Helper()
	res, err := clients.JavaRead(ctx, clients.Read{
		Bootstrap: bootstrap, Topic: lifeTopic, Partitions: lifePartitions, Isolation: oracle.ReadCommitted,
		From: "group", Group: "life-group", Subscribe: true, Commit: true, Reset: "earliest", Timeout: 60 * time.Second,
	})
	require.NoError(g.t, err)
	for p := range int32(lifePartitions) {
		for _, r := range res.Of(p) {
			require.GreaterOrEqual(g.t, r.Offset, g.next[p], "partition %d: an offset twice", p)
			g.next[p] = r.Offset + 1
			g.seen[fmt.Sprintf("%d/%d", p, r.Offset)] = string(r.Value)
		}
	}
}

// move copies the group's commits, leader epochs included, as they are: offsets mean the same on both sides.
func (g *group) move(ctx context.Context, from, to string) {
	g.t.Helper()
	var adm []*kadm.Client
	for _, addr := range []string{from, to} {
		cl, err := kgo.NewClient(kgo.SeedBrokers(addr), kgo.MetadataMinAge(100*time.Millisecond))
		require.NoError(g.t, err)
		defer cl.Close()
		adm = append(adm, kadm.NewClient(cl))
	}
	have, err := adm[0].FetchOffsets(ctx, "life-group")
	require.NoError(g.t, err)
	require.NoError(g.t, have.Error())
	require.Len(g.t, have.Offsets()[lifeTopic], lifePartitions)
	require.Eventually(g.t, func() bool { // the coordinator's topic may have to be made
		done, err := adm[1].CommitOffsets(ctx, "life-group", have.Offsets())
		return err == nil && done.Error() == nil
	}, 30*time.Second, 200*time.Millisecond)
}

func shownEpochs(ctx context.Context, t *testing.T, bootstrap string) []int32 {
	t.Helper()
	var out []int32
	for p := range int32(lifePartitions) {
		q, err := oracle.Lookup(ctx, bootstrap, lifeTopic, p)
		require.NoError(t, err)
		out = append(out, q.Epoch)
	}
	return out
}

// TestFailbackUnderTraffic: two full rounds A→B→A with producers and a consumer group that go on, and records that
// the other side never saw.
func TestFailbackUnderTraffic(t *testing.T) {
	ctx := withTimeout(t, 15*time.Minute)
	a, b := sides(t)
	cl, err := kgo.NewClient(kgo.SeedBrokers(a.Cluster.Seeds()...))
	require.NoError(t, err)
	_, err = kadm.NewClient(cl).CreateTopic(ctx, lifePartitions, 2, nil, lifeTopic)
	require.NoError(t, err)
	cl.Close()
	a.Up()
	b.AddMirror("a", a.Bootstrap(), []string{lifeTopic}, "replication_factor: 2")
	b.Up()
	g := &group{t: t, seen: map[string]string{}, next: map[int32]int64{}}
	active, standby := a, b
	w := write(ctx, t, active.Bootstrap(), "0")
	standby.WaitState(ctx, lifeTopic, lifePartitions, "MIRRORING")
	for round := 1; round <= 4; round++ {
		t.Logf("round %d: %s is active", round, active.Bootstrap())
		backoff.Sleep(ctx, 3*time.Second)
		g.read(ctx, standby.Bootstrap())
		before := shownEpochs(ctx, t, standby.Bootstrap())

		// Failover, with writers at work on the old side.
		var stopped struct {
			Partitions []e2e.PartitionStatus `json:"partitions"`
		}
		standby.Verb(ctx, &stopped, "stop", "--topic", lifeTopic, "--timeout", "90s")
		lmo := map[int32]int64{}
		for _, p := range stopped.Partitions {
			lmo[p.Partition] = p.Left.Offset
		}
		backoff.Sleep(ctx, 500*time.Millisecond)
		acked := w.stop(t)
		after := shownEpochs(ctx, t, standby.Bootstrap())
		for p := range before {
			require.Greater(t, after[p], before[p], "epochs grow at every stop")
		}
		w = write(ctx, t, standby.Bootstrap(), fmt.Sprint(round))
		backoff.Sleep(ctx, 2*time.Second)
		g.read(ctx, standby.Bootstrap())

		// Failback: the old side mirrors the new one, and loses exactly what was not shared.
		if round == 1 {
			active.AddMirror("b", standby.Bootstrap(), []string{lifeTopic}, "replication_factor: 2")
			active.Stop()
			active.Launch()
		} else {
			active.Verb(ctx, nil, "start", "--topic", lifeTopic, "--timeout", "120s")
		}
		active.WaitState(ctx, lifeTopic, lifePartitions, "MIRRORING")
		require.NotContains(t, active.Log(), "to=ULE_RECOVERY")
		quiet := w.stop(t)
		for p := range int32(lifePartitions) {
			recs := active.RequireSame(ctx, active.Bootstrap(), standby.Bootstrap(), lifeTopic, p)
			for _, r := range recs {
				at := fmt.Sprintf("%d/%d", p, r.Offset)
				if v, ok := quiet[at]; ok {
					require.Equal(t, v, string(r.Value))
					delete(quiet, at)
				}
				if v, ok := acked[at]; ok && r.Offset < lmo[p] {
					require.Equal(t, v, string(r.Value))
				}
				if v, ok := g.seen[at]; ok {
					require.Equal(t, v, string(r.Value), "what the group read at %s", at)
				}
			}
		}
		require.Empty(t, quiet, "acknowledged after the failover")
		lost := 0
		for at := range acked {
			var p int32
			var off int64
			_, err := fmt.Sscanf(at, "%d/%d", &p, &off)
			require.NoError(t, err)
			if off >= lmo[p] {
				lost++
			}
		}
		text, code := active.CLI(ctx, "diverged", "list", "--topic", lifeTopic, "--json")
		require.Zero(t, code)
		t.Logf("round %d: %d acknowledged records were not shared\n%s", round, lost, text)
		if lost > 0 {
			require.Contains(t, text, `"first_offset"`)
		}
		g.move(ctx, standby.Bootstrap(), active.Bootstrap())
		w = write(ctx, t, standby.Bootstrap(), fmt.Sprintf("%d again", round))
		active, standby = standby, active
	}
	w.stop(t)
}

// TestFailbackLMO is E4: the last mirrored epoch alone would not be enough.
func TestFailbackLMO(t *testing.T) {
	ctx := withTimeout(t, 5*time.Minute)
	a, b, l := twoClusters(ctx, t, "bump_step: 10")
	put(ctx, t, a.Bootstrap(), exampleTopic, 0, "a0")
	put(ctx, t, a.Bootstrap(), exampleTopic, 1, "a1")
	l.Launch()
	follows(ctx, l, b)
	p := failOver(ctx, t, l, e2e.Standby, exampleTopic)
	require.Equal(t, []int64{0, 2}, []int64{int64(p.LME), p.LMO})
	put(ctx, t, a.Bootstrap(), exampleTopic, 2, "lost2")
	put(ctx, t, l.Front(), exampleTopic, 2, "b2")
	require.Regexp(t, `^0\(0\) a0, 1\(0\) a1, 2\(\d+\) b2$`, log(ctx, t, l.Front(), exampleTopic))
	l.FailBack(ctx)
	follows(ctx, l, a)
	require.NotContains(t, l.Log(), "ULE_RECOVERY", "phase one cut it, not the fetch")
	require.Equal(t, []string{"2(0) lost2"}, exported(ctx, t, l))
}

// TestFailbackOfTwoInstallations is TestFailback without a front.
func TestFailbackOfTwoInstallations(t *testing.T) {
	ctx := withTimeout(t, 6*time.Minute)
	a, b := sides(t)
	replicated(ctx, t, a.Cluster, exampleTopic)
	a.Up()
	b.AddMirror("a", a.Bootstrap(), []string{exampleTopic}, "bump_step: 1", "replication_factor: 2")
	put(ctx, t, a.Bootstrap(), exampleTopic, 0, "a0")
	elect(ctx, t, a.Cluster, exampleTopic)
	put(ctx, t, a.Bootstrap(), exampleTopic, 1, "a1")
	b.Up()
	b.WaitState(ctx, exampleTopic, 1, "MIRRORING")
	b.RequireSame(ctx, b.Bootstrap(), a.Bootstrap(), exampleTopic, 0)
	require.Equal(t, "0(0) a0, 1(1) a1", log(ctx, t, b.Bootstrap(), exampleTopic))

	// E2: failover to B, which writes 2(2) 3(3); A has 2(1), which was never mirrored.
	p := stop(ctx, t, b.Lockstep, exampleTopic)
	require.Equal(t, []int64{1, 2}, []int64{int64(p.LME), p.LMO})
	require.EqualValues(t, 2, p.Left.Offset)
	require.EqualValues(t, 1, p.Left.Epoch)
	require.EqualValues(t, 2, p.Left.SourceEnd)
	put(ctx, t, b.Bootstrap(), exampleTopic, 2, "b2")
	elect(ctx, t, b.Cluster, exampleTopic)
	put(ctx, t, b.Bootstrap(), exampleTopic, 3, "b3")
	require.Equal(t, "0(0) a0, 1(1) a1, 2(2) b2, 3(3) b3", log(ctx, t, b.Bootstrap(), exampleTopic))
	put(ctx, t, a.Cluster.Bootstrap(), exampleTopic, 2, "lost2")
	a.AddMirror("b", b.Bootstrap(), []string{exampleTopic}, "bump_step: 1", "replication_factor: 2")
	a.Stop()
	a.Launch()
	a.WaitState(ctx, exampleTopic, 1, "MIRRORING")
	a.RequireSame(ctx, a.Bootstrap(), b.Bootstrap(), exampleTopic, 0)
	require.Equal(t, "0(0) a0, 1(1) a1, 2(2) b2, 3(3) b3", log(ctx, t, a.Bootstrap(), exampleTopic))
	require.NotContains(t, a.Log(), "ULE_RECOVERY")
	require.Equal(t, []string{"2(1) lost2"}, exported(ctx, t, a.Lockstep))

	// E3: failover to A, which writes 4(4); B wrote 4(3) that A never saw.
	p = stop(ctx, t, a.Lockstep, exampleTopic)
	require.Equal(t, []int64{3, 4}, []int64{int64(p.LME), p.LMO})
	put(ctx, t, a.Bootstrap(), exampleTopic, 4, "a4")
	put(ctx, t, b.Bootstrap(), exampleTopic, 4, "lost4")
	require.Equal(t, "0(0) a0, 1(1) a1, 2(2) b2, 3(3) b3, 4(4) a4", log(ctx, t, a.Bootstrap(), exampleTopic))
	start(ctx, t, b.Lockstep, exampleTopic)
	b.RequireSame(ctx, b.Bootstrap(), a.Bootstrap(), exampleTopic, 0)
	require.Equal(t, "0(0) a0, 1(1) a1, 2(2) b2, 3(3) b3, 4(4) a4", log(ctx, t, b.Bootstrap(), exampleTopic))
	require.NotContains(t, b.Log(), "ULE_RECOVERY")
	require.Equal(t, []string{"4(3) lost4"}, exported(ctx, t, b.Lockstep))
}

// sides are two clusters of two brokers with a Lockstep in front of each.
func sides(t *testing.T) (a, b *e2e.Side) {
	t.Helper()
	ca, cb := steadyPair(t)
	return e2e.NewSide(t, &binary, e2e.TwoInstallations, "a", ca), e2e.NewSide(t, &binary, e2e.TwoInstallations, "b", cb)
}

func start(ctx context.Context, t *testing.T, l *e2e.Lockstep, topic string) {
	t.Helper()
	l.Verb(ctx, nil, "start", "--topic", topic, "--timeout", "90s")
	l.WaitState(ctx, topic, 1, "MIRRORING")
}
