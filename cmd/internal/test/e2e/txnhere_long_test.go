//go:build long

//test:part transactions

package e2e_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/clients"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

// H9, TX-09: two transactions are open on the destination, one that its coordinator knows and a hanging one. They don't block a failover
// when somebody wrote them past Lockstep. Nor do they block a failover and a failback when clients wrote them here. Each gets an abort
// marker where it is in the way, readers of both isolation levels make progress, and the logs are exact afterwards. TX-07: if the source's
// log ends in a marker, readers reach the end offset that the failover leaves.
func TestH9TransactionsOnTheDestination(t *testing.T) {
	ctx := withTimeout(t, 6*time.Minute)
	a := testkafka.Start(t, testkafka.Options{Name: e2e.Primary})
	b := testkafka.Start(t, testkafka.Options{Name: e2e.Standby})
	const topic = "txn-here"
	require.NoError(t, content.CreateTopic(ctx, a.Bootstrap(), topic, 1, nil))
	l := e2e.Start(t, &binary, e2e.Setup{Source: a, Destination: b, Include: []string{topic}})
	commit(ctx, t, manual(t, l.Front(), kgo.TransactionalID("app-a")), topic, "a0", "a1")
	require.NoError(t, content.WaitDecided(ctx, l.Front(), topic, 0))
	l.WaitState(ctx, topic, 1, "MIRRORING")
	waitEnd(ctx, t, l, topic, 0, 2)

	// Past Lockstep, into the mirrored span.
	direct := openTxn(ctx, t, b.Bootstrap(), topic, "direct")
	_, _, _, err := content.HangTransaction(ctx, b.Bootstrap(), topic, 0, "direct-hanging")
	require.NoError(t, err)
	require.Equal(t, 2, openTxns(ctx, t, b, topic))
	commit(ctx, t, manual(t, l.Front(), kgo.TransactionalID("app-a")), topic, "a2") // offset 3, marker 4
	waitEnd(ctx, t, l, topic, 0, 4)
	want := []string{"a0", "a1", "a2"}
	require.Equal(t, want, values(ctx, t, l.ReadAddr(b), topic, oracle.ReadCommitted))
	require.NoError(t, content.WaitDecided(ctx, l.Front(), topic, 0))
	l.WaitPosition(ctx, topic, 0, 5)
	markers := aborts(ctx, t, b, topic)
	p := failOver(ctx, t, l, e2e.Standby, topic)
	require.EqualValues(t, 5, p.LMO, "behind the marker")
	require.Zero(t, openTxns(ctx, t, b, topic))
	require.Equal(t, markers+2, aborts(ctx, t, b, topic))
	require.Error(t, direct.EndTransaction(ctx, kgo.TryCommit), "it was fenced")
	require.Equal(t, want, values(ctx, t, l.ReadAddr(b), topic, oracle.ReadCommitted))

	// TX-07: each kind of client reads up to what it takes for the end: its position or the high watermark.
	recs, err := oracle.Dump(ctx, a.Bootstrap(), topic, 0, oracle.ReadCommitted)
	require.NoError(t, err)
	for _, iso := range []oracle.Isolation{oracle.ReadUncommitted, oracle.ReadCommitted} {
		for _, r := range clients.Readers() {
			l.AtFront().CompareClient(ctx, r, clients.Read{Topic: topic, Isolation: iso}, recs)
		}
	}

	// Clients here: one transaction committed, one open, one hanging, a record behind.
	commit(ctx, t, manual(t, l.Front(), kgo.TransactionalID("app-b")), topic, "b0")
	want = append(want, "b0")
	require.NoError(t, content.WaitDecided(ctx, l.Front(), topic, 0))
	stable := end(ctx, t, l.ReadAddr(b), topic)
	native := openTxn(ctx, t, b.Bootstrap(), topic, "native") // it stays with this cluster
	_, _, _, err = content.HangTransaction(ctx, l.Front(), topic, 0, "native-hanging")
	require.NoError(t, err)
	require.NoError(t, manual(t, l.Front()).ProduceSync(ctx, &kgo.Record{Topic: topic, Value: []byte("behind")}).FirstErr())
	require.Equal(t, want, values(ctx, t, l.ReadAddr(b), topic, oracle.ReadCommitted))

	// A takes over what is decided, and is failed over to: nobody waits for those transactions.
	l.FailBack(ctx)
	l.WaitState(ctx, topic, 1, "MIRRORING")
	l.WaitPosition(ctx, topic, 0, stable)
	require.Len(t, waitHeld(ctx, t, l, topic, 0).Transactions, 2)
	require.Equal(t, want, values(ctx, t, l.ReadAddr(a), topic, oracle.ReadUncommitted))
	p = failOver(ctx, t, l, e2e.Primary, topic)
	require.Equal(t, stable+3, p.LMO, "behind the two transactions that are left out")
	want = append(want, "behind")
	commit(ctx, t, manual(t, l.Front(), kgo.TransactionalID("app-a")), topic, "a3")
	want = append(want, "a3")

	// Back: B aborts the transactions that A left out (R7).
	require.Equal(t, 2, openTxns(ctx, t, b, topic))
	l.FailBack(ctx)
	l.WaitState(ctx, topic, 1, "MIRRORING")
	require.Zero(t, openTxns(ctx, t, b, topic))
	require.Error(t, native.EndTransaction(ctx, kgo.TryCommit), "it was fenced")
	require.NoError(t, manual(t, l.Front()).ProduceSync(ctx, &kgo.Record{Topic: topic, Value: []byte("a4")}).FirstErr())
	want = append(want, "a4")
	l.RequireSame(ctx, l.ReadAddr(b), l.ReadAddr(a), topic, 0)
	require.Equal(t, want, values(ctx, t, l.ReadAddr(b), topic, oracle.ReadCommitted))
	require.Len(t, values(ctx, t, l.ReadAddr(b), topic, oracle.ReadUncommitted),
		len(want)+2, "the two aborted records stay where they were")

	// Once more: readers of the native span behind the hidden transactions make progress.
	l.WaitPosition(ctx, topic, 0, end(ctx, t, l.ReadAddr(a), topic))
	p = failOver(ctx, t, l, e2e.Standby, topic)
	require.Equal(t, end(ctx, t, l.ReadAddr(a), topic), p.LMO)
	commit(ctx, t, manual(t, l.Front(), kgo.TransactionalID("app-b")), topic, "b1")
	want = append(want, "b1")
	require.NoError(t, content.WaitDecided(ctx, l.Front(), topic, 0))
	require.Equal(t, want, values(ctx, t, l.ReadAddr(b), topic, oracle.ReadCommitted))
}

// openTxn writes a record in a transaction that stays open.
func openTxn(ctx context.Context, t *testing.T, bootstrap, topic, id string) *kgo.Client {
	t.Helper()
	cl := manual(t, bootstrap, kgo.TransactionalID(id))
	require.NoError(t, cl.BeginTransaction())
	require.NoError(t, cl.ProduceSync(ctx, &kgo.Record{Topic: topic, Value: []byte(id)}).FirstErr())
	return cl
}

// openTxns are the transactions that a cluster's log holds open.
func openTxns(ctx context.Context, t *testing.T, c *testkafka.Cluster, topic string) (n int) {
	t.Helper()
	cl, err := kgo.NewClient(kgo.SeedBrokers(c.Seeds()...))
	require.NoError(t, err)
	defer cl.Close()
	set := kadm.TopicsSet{}
	set.Add(topic, 0)
	described, err := kadm.NewClient(cl).DescribeProducers(ctx, set)
	require.NoError(t, err)
	for _, d := range described {
		for _, p := range d.Partitions {
			require.NoError(t, p.Err)
			for _, x := range p.ActiveProducers {
				if x.CurrentTxnStartOffset >= 0 {
					n++
				}
			}
		}
	}
	return n
}

// aborts are the abort markers in a cluster's log.
func aborts(ctx context.Context, t *testing.T, c *testkafka.Cluster, topic string) (n int) {
	t.Helper()
	batches, err := oracle.Batches(ctx, c.Bootstrap(), topic, 0)
	require.NoError(t, err)
	for _, x := range batches {
		if x.Control() {
			abort, err := x.AbortMarker()
			require.NoError(t, err)
			if abort {
				n++
			}
		}
	}
	return n
}
