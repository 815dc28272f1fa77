//go:build long

package e2e_test

import (
	"context"
	"os/exec"
	"path/filepath"
	"strconv"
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
	src, dst := testkafka.Start(t, testkafka.Options{Name: "source", Props: steady}), destination(t, 1)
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
		if end(ctx, t, l.Copy(), out) > int64(n/2) {
			flowing++
		}
	}
	require.NoError(t, src.Kill(1))
	require.NoError(t, app.Kill())
	shown := readCommitted(ctx, t, l.Copy(), out)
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

// T3, T6: a gibibyte is committed behind an open transaction. The source dies, then Lockstep, and the leader of the
// destination's partition moves before the stop.
func TestStopBehindAnOpenTransaction(t *testing.T) {
	ctx := withTimeout(t, 4*time.Minute)
	src := testkafka.Start(t, testkafka.Options{Name: "source", Props: steady})
	dst := testkafka.Start(t, testkafka.Options{Name: "destination", Brokers: 2, Props: steady})
	const topic, bulk = "txn-open", 1 << 20
	require.NoError(t, content.CreateTopic(ctx, src.Bootstrap(), topic, 1, nil))
	l := e2e.Start(t, &binary, e2e.Setup{Older: e2e.WithoutFront, Source: src, Destination: dst, Include: []string{topic}, Mirror: []string{"replication_factor: 2"}})
	open := manual(t, src.Bootstrap(), kgo.TransactionalID("open"), kgo.TransactionTimeout(15*time.Minute))
	require.NoError(t, open.BeginTransaction())
	require.NoError(t, open.ProduceSync(ctx, &kgo.Record{Topic: topic}).FirstErr())
	writeBulk(ctx, t, src.Bootstrap(), topic, bulk)
	waitSpooled(ctx, t, dst.Bootstrap(), topic, 1+bulk)
	require.NoError(t, src.Kill(1))
	l.Restart()
	elect(ctx, t, dst, topic)
	began := time.Now()
	l.Verb(ctx, nil, "stop", "--all", "--timeout", "5m")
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

// H9: Kafka 2.8 has no ListTransactions. A transaction that is open in its log must not block a stop.
func TestStopEndsTransactionsOnKafka28(t *testing.T) {
	ctx := withTimeout(t, 3*time.Minute)
	src, dst := sharedSource(t), testkafka.Start(t, testkafka.Options{Name: "destination", Version: "2.8.2"})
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
