//go:build long

//test:part transactions

package e2e_test

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/test/await"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/clients"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

// overlapping is producers that each write one transaction after the other into one partition.
type overlapping struct {
	producers int
	lasts     time.Duration // of one transaction, on average
	configs   map[string]string
}

const txnRecords = 4

// start runs the producers until the returned function is called. Every fifth transaction aborts.
func (o overlapping) start(ctx context.Context, t *testing.T, bootstrap, topic, round string) (end func()) {
	running, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	for i := range o.producers {
		id := fmt.Sprintf("%s-%s-%d", topic, round, i)
		cl := groupClient(t, bootstrap, kgo.TransactionalID(id), kgo.TransactionTimeout(10*time.Minute), kgo.ProducerLinger(0))
		wg.Go(func() {
			for n := 0; running.Err() == nil; n++ {
				err := cl.BeginTransaction()
				for k := 0; k < txnRecords && err == nil; k++ {
					r := &kgo.Record{Topic: topic, Key: fmt.Appendf(nil, "%s/%d/%d", id, n, k), Value: fmt.Appendf(nil, "%s/%d", id, n)}
					err = cl.ProduceSync(ctx, r).FirstErr()
					time.Sleep(rand.N(2 * o.lasts / txnRecords))
				}
				if err == nil {
					err = cl.EndTransaction(ctx, n%5 != 4)
				}
				if err != nil && ctx.Err() == nil {
					t.Errorf("producer %s: %v", id, err)
					return
				}
			}
		})
	}
	end = func() { cancel(); wg.Wait() }
	t.Cleanup(end)
	return end
}

// committedBelow works out from the raw batches at an address which records had been committed when its log ended at an
// offset. It begins at offset from.
func committedBelow(ctx context.Context, t *testing.T, bootstrap, topic string, from, below int64) (committed []oracle.Rec) {
	t.Helper()
	batches, err := oracle.Batches(ctx, bootstrap, topic, 0)
	require.NoError(t, err)
	open := map[int64][]oracle.Rec{}
	for _, b := range batches {
		if b.Base < from || b.Base >= below {
			continue
		}
		if b.Control() {
			abort, err := b.AbortMarker()
			require.NoError(t, err)
			if !abort {
				committed = append(committed, open[b.ProducerID]...)
			}
			delete(open, b.ProducerID)
			continue
		}
		recs, err := b.Recs(0)
		require.NoError(t, err)
		if b.Transactional() {
			open[b.ProducerID] = append(open[b.ProducerID], recs...)
		} else {
			committed = append(committed, recs...)
		}
	}
	slices.SortFunc(committed, func(a, b oracle.Rec) int { return int(a.Offset - b.Offset) })
	return committed
}

func readCommitted(ctx context.Context, t *testing.T, bootstrap, topic string) []oracle.Rec {
	t.Helper()
	recs, err := oracle.Dump(ctx, bootstrap, topic, 0, oracle.ReadCommitted)
	require.NoError(t, err)
	return recs
}

// waitSpooled waits until the spool of a topic reaches a source offset.
func waitSpooled(ctx context.Context, t *testing.T, destination, topic string, next int64) {
	t.Helper()
	spool := "__lockstep_spool_" + topic
	require.NoError(t, content.WaitLeader(ctx, destination, spool, 0, func(p oracle.Partition) bool { return p.Addr != "" }))
	c, _, err := oracle.DialLeader(ctx, destination, spool, 0)
	require.NoError(t, err)
	defer c.Close()
	await.Poll{Every: 500 * time.Millisecond}.Until(ctx, t, "the spool has the records", func() bool {
		last, err := oracle.Fetch(ctx, c, spool, 0, max(end(ctx, t, destination, spool)-1, 0), oracle.ReadUncommitted)
		require.NoError(t, err)
		return strings.Contains(string(last.RecordBatches), fmt.Sprintf(`"next":%d,`, next))
	})
}

// writeBulk writes n records of 1 KiB.
func writeBulk(ctx context.Context, t *testing.T, bootstrap, topic string, n int) {
	t.Helper()
	cl := groupClient(t, bootstrap, kgo.ProducerBatchCompression(kgo.NoCompression()))
	value := make([]byte, 1<<10)
	var first kgo.FirstErrPromise
	for range n {
		cl.Produce(ctx, &kgo.Record{Topic: topic, Value: value}, first.Promise())
	}
	require.NoError(t, first.Err())
}

// T1 to T6, T8: B is cut off from A while transactions overlap there, and fails over. The producers go on committing on
// A, which then fails back, and is failed over to once more.
func TestTransactionsAtAFailover(t *testing.T) {
	ctx := withTimeout(t, 4*time.Minute)
	a, link, linked := relayed(t, e2e.Primary)
	b := testkafka.Start(t, testkafka.Options{Name: e2e.Standby, Props: steady})
	const hanging = "txn-hanging"
	loads := map[string]overlapping{
		"txn-3":         {3, 100 * time.Millisecond, map[string]string{"message.timestamp.type": "LogAppendTime"}},
		"txn-12":        {12, 100 * time.Millisecond, nil},
		"txn-6-long":    {6, 1500 * time.Millisecond, nil},
		"txn-compacted": {4, 400 * time.Millisecond, map[string]string{"cleanup.policy": "compact"}},
	}
	topics := append(slices.Sorted(maps.Keys(loads)), hanging)
	for _, topic := range topics {
		configs := loads[topic].configs
		if topic == hanging { // its first batch is years old, and a broker applies retention 30 s after its start
			configs = map[string]string{"retention.ms": "-1"}
		}
		require.NoError(t, content.CreateTopic(ctx, a.Bootstrap(), topic, 1, configs))
	}
	l := e2e.Start(t, &binary, e2e.Setup{Source: a, SourceBootstrap: linked, Destination: b, Include: topics})

	// More than fits into memory lies behind a hanging transaction, and the next owner finds it in the spool.
	const bulk = 40 << 10
	_, _, _, err := content.HangTransaction(ctx, a.Bootstrap(), hanging, 0, "hanging")
	require.NoError(t, err)
	writeBulk(ctx, t, a.Bootstrap(), hanging, bulk)
	waitSpooled(ctx, t, b.Bootstrap(), hanging, 1+bulk)
	require.Empty(t, readCommitted(ctx, t, l.CopyAddr(), hanging), "T4")
	l.Restart()

	// failOver writes at the brokers of one cluster until the other has taken over, and judges what that keeps.
	failOver := func(name string, from, to *testkafka.Cluster, cutOff func()) {
		var producers []func()
		left := l.ReadAddr(from)
		began, shown := map[string]int64{}, map[string][]oracle.Rec{}
		for topic, load := range loads {
			began[topic] = end(ctx, t, left, topic)
			producers = append(producers, load.start(ctx, t, from.Bootstrap(), topic, name))
		}
		for topic, load := range loads {
			for end(ctx, t, l.ReadAddr(to), topic) < began[topic]+int64(3*txnRecords*load.producers) {
				time.Sleep(100 * time.Millisecond)
			}
		}
		cutOff()
		for topic := range loads {
			shown[topic] = readCommitted(ctx, t, l.ReadAddr(to), topic)
		}
		l.FailOver(ctx, name)
		for _, end := range producers {
			end()
		}
		for topic := range loads {
			lmo, kept := l.DescribeAt(ctx, name, topic)[0].LMO, readCommitted(ctx, t, l.Front(), topic)
			t.Logf("%s: %d records were shown, %d are kept, up to offset %d", topic, len(shown[topic]), len(kept), lmo)
			require.Empty(t, oracle.Diff(shown[topic], kept[:min(len(kept), len(shown[topic]))]), "T1: %s", topic)
			records := map[string]int{}
			for _, r := range kept {
				records[string(r.Value)]++
			}
			for txn, n := range records {
				require.Equal(t, txnRecords, n, "T2: transaction %s", txn)
			}
			kept = slices.DeleteFunc(kept, func(r oracle.Rec) bool { return r.Offset < began[topic] })
			require.Empty(t, oracle.Diff(committedBelow(ctx, t, left, topic, began[topic], lmo), kept), "T2: %s", topic)
		}
	}
	failBack := func(old *testkafka.Cluster) {
		l.FailBack(ctx)
		for _, topic := range topics {
			l.WaitState(ctx, topic, 1, "MIRRORING")
		}
		for topic := range loads {
			l.RequireSame(ctx, l.ReadAddr(old), l.Front(), topic, 0) // T5
		}
		require.NotContains(t, l.Log(), "ULE_RECOVERY")
	}

	failOver(e2e.Standby, a, b, func() {
		link.OnRequest(func(int16, []byte) bool { return false })
		link.Disconnect()
	})
	require.Len(t, readCommitted(ctx, t, l.Front(), hanging), bulk, "T3")
	link.OnRequest(nil)
	l.Restart()
	failBack(a)
	require.Len(t, readCommitted(ctx, t, l.ReadAddr(a), hanging), bulk)
	require.EqualValues(t, 1+bulk+1, end(ctx, t, a.Bootstrap(), hanging), "R7: one abort marker, and nothing is copied back")

	failOver(e2e.Primary, b, a, func() {})
	failBack(b)
}

// startStreams runs testdata/Streams.java.
func startStreams(ctx context.Context, t *testing.T, bootstrap, from, to string, more ...string) *testkafka.Process {
	t.Helper()
	libs, err := testkafka.Libs(ctx, testkafka.DefaultVersion)
	require.NoError(t, err)
	classPath, err := clients.WithJars(ctx, libs, "kafka-streams")
	require.NoError(t, err)
	dir := t.TempDir()
	args := append([]string{"-XX:TieredStopAtLevel=1", "-cp", classPath, "testdata/Streams.java", bootstrap, from, to, dir}, more...)
	p, err := testkafka.StartProcess(exec.Command("java", args...), filepath.Join(dir, "streams.log"))
	require.NoError(t, err)
	t.Cleanup(func() { _ = p.Kill() })
	return p
}

// T1, T2, R9: a Streams application with exactly-once and 12 threads writes into one partition when the source is killed.
// Started again at the proxy, it skips no input.
func TestStreamsOverAFailover(t *testing.T) {
	ctx := withTimeout(t, 4*time.Minute)
	src := testkafka.Start(t, testkafka.Options{Name: "source", Props: steady})
	dst := destination(t, 1)
	const in, out, threads = "streams-in", "streams-out", 12
	require.NoError(t, content.CreateTopic(ctx, src.Bootstrap(), in, threads, nil))
	require.NoError(t, content.CreateTopic(ctx, src.Bootstrap(), out, 1, nil))
	l := e2e.Start(t, &binary, e2e.Setup{Source: src, Destination: dst, Include: []string{in, out}})
	l.WaitState(ctx, out, 1, "MIRRORING")
	app, input := startStreams(ctx, t, l.Front(), in, out), manual(t, src.Bootstrap())
	for n, flowing := 0, 0; flowing < 200; time.Sleep(25 * time.Millisecond) {
		require.True(t, app.Alive(), "the application has ended")
		for p := range int32(threads) {
			input.Produce(ctx, &kgo.Record{Topic: in, Partition: p, Value: []byte(strconv.Itoa(n))}, nil)
			n++
		}
		if end(ctx, t, l.CopyAddr(), out) > int64(n/2) {
			flowing++
		}
	}
	require.NoError(t, src.Kill(1))
	require.NoError(t, app.Kill())
	shown := readCommitted(ctx, t, l.CopyAddr(), out)
	stopped := failOver(ctx, t, l, e2e.Standby, out)
	kept := readCommitted(ctx, t, l.Front(), out)
	require.Empty(t, oracle.Diff(shown, kept[:min(len(kept), len(shown))]))

	missing := map[string]bool{}
	for p := range int32(threads) {
		recs, err := oracle.Dump(ctx, l.Front(), in, p, oracle.ReadCommitted)
		require.NoError(t, err)
		for _, r := range recs {
			missing[string(r.Value)] = true
		}
	}
	inputs := len(missing)
	startStreams(ctx, t, l.Front(), in, out)
	var outputs []string
	await.Poll{Every: time.Second}.Until(ctx, t, "each input has an output", func() bool {
		outputs = values(ctx, t, l.Front(), out, oracle.ReadCommitted)
		for _, v := range outputs {
			delete(missing, v)
		}
		return len(missing) == 0
	})
	t.Logf("%d records were shown and %d kept; %d inputs gave %d outputs", len(shown), len(kept), inputs, len(outputs))

	require.NoError(t, src.StartBroker(ctx, 1))
	require.Empty(t, oracle.Diff(committedBelow(ctx, t, src.Bootstrap(), out, 0, stopped.LMO), kept))
}

// T3, T6: a gibibyte is committed behind an open transaction. The source dies, then Lockstep, and the leader of the destination's partition
// moves before the failover.
func TestStopBehindAnOpenTransaction(t *testing.T) {
	ctx := withTimeout(t, 4*time.Minute)
	src := testkafka.Start(t, testkafka.Options{Name: "source", Props: steady})
	dst := testkafka.Start(t, testkafka.Options{Name: "destination", Brokers: 2, Props: steady})
	const topic, bulk = "txn-open", 1 << 20
	require.NoError(t, content.CreateTopic(ctx, src.Bootstrap(), topic, 1, nil))
	l := e2e.Start(t, &binary, e2e.Setup{
		Source:      src,
		Destination: dst,
		Include:     []string{topic},
		Mirror:      []string{"replication_factor: 2"},
	})
	open := manual(t, src.Bootstrap(), kgo.TransactionalID("open"), kgo.TransactionTimeout(15*time.Minute))
	require.NoError(t, open.BeginTransaction())
	require.NoError(t, open.ProduceSync(ctx, &kgo.Record{Topic: topic}).FirstErr())
	writeBulk(ctx, t, src.Bootstrap(), topic, bulk)
	waitSpooled(ctx, t, dst.Bootstrap(), topic, 1+bulk)
	require.NoError(t, src.Kill(1))
	l.RestartUnready()
	elect(ctx, t, dst, topic)
	began := time.Now()
	l.FailOver(ctx, e2e.Standby)
	t.Logf("the stop took %v", time.Since(began).Round(100*time.Millisecond))

	reader := manual(t, l.Bootstrap(), kgo.ConsumeTopics(topic))
	for next := int64(1); next <= bulk; {
		fetches := reader.PollFetches(ctx)
		require.NoError(t, fetches.Err())
		fetches.EachRecord(func(r *kgo.Record) {
			if r.Offset != next {
				t.Fatalf("offset %d, want %d", r.Offset, next)
			}
			next++
		})
	}
	require.Eventually(t, func() bool {
		start, err := oracle.ListOffset(ctx, dst.Bootstrap(), "__lockstep_spool_"+topic, 0, oracle.ReadUncommitted, oracle.Earliest)
		return err == nil && start.Offset == end(ctx, t, dst.Bootstrap(), "__lockstep_spool_"+topic)
	}, time.Minute, time.Second, "the spool is emptied")
}

// H9: Kafka 2.8 has no ListTransactions. A transaction that is open in its log must not block a failover.
func TestStopEndsTransactionsOnKafka28(t *testing.T) {
	ctx := withTimeout(t, 3*time.Minute)
	src := sharedSource(t)
	dst := testkafka.Start(t, testkafka.Options{Name: "destination", Version: "2.8.2"})
	const topic = "txn-old-destination"
	require.NoError(t, content.CreateTopic(ctx, src.Bootstrap(), topic, 1, nil))
	writeBulk(ctx, t, src.Bootstrap(), topic, 3)
	l := e2e.Start(t, &binary, e2e.Setup{Source: src, Destination: dst, Include: []string{topic}})
	l.WaitCaughtUp(ctx, topic, 1)
	direct := manual(t, dst.Bootstrap(), kgo.TransactionalID("direct"), kgo.TransactionTimeout(15*time.Minute))
	require.NoError(t, direct.BeginTransaction())
	require.NoError(t, direct.ProduceSync(ctx, &kgo.Record{Topic: topic}).FirstErr())
	require.EqualValues(t, 3, failOver(ctx, t, l, e2e.Standby, topic).LMO)
	require.Equal(t, 1, aborts(ctx, t, dst, topic))
	writeBulk(ctx, t, l.Front(), topic, 1)
	require.Len(t, readCommitted(ctx, t, l.Front(), topic), 4)
}
