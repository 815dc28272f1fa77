package e2e

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
)

// Traffic is a background load for tests: two producers that write small batches to several partitions of a source topic, at a modest rate,
// until Stop is called. One producer uses transactions, and aborts some of them.
type Traffic struct {
	cluster    *testkafka.Cluster
	topic      string
	partitions int32
	cancel     context.CancelFunc
	wg         sync.WaitGroup
	mu         sync.Mutex
	err        error
	count      int
}

// StartTraffic starts the producers. They stop at the latest when the test ends.
func StartTraffic(t testing.TB, c *testkafka.Cluster, topic string, partitions int32) *Traffic {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	w := &Traffic{cluster: c, topic: topic, partitions: partitions, cancel: cancel}
	plain, err := trafficClient(c)
	if err != nil {
		t.Fatal(err)
	}
	w.wg.Add(2)
	go func() { defer w.wg.Done(); w.fail(w.writePlain(ctx, plain)) }()
	go func() { defer w.wg.Done(); w.fail(w.writeTransactions(ctx)) }()
	t.Cleanup(func() {
		cancel()
		w.wg.Wait()
		plain.Close()
	})
	return w
}

func trafficClient(c *testkafka.Cluster, opts ...kgo.Opt) (*kgo.Client, error) {
	return kgo.NewClient(append([]kgo.Opt{
		kgo.SeedBrokers(c.Seeds()...), kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerLinger(5 * time.Millisecond),
		kgo.RetryTimeout(2 * time.Minute), kgo.MetadataMinAge(100 * time.Millisecond),
	}, opts...)...)
}

func (w *Traffic) fail(err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.err == nil {
		w.err = err
	}
}

// Stop stops the producers, and waits for the writes in flight and for the transaction markers. It returns how many records were
// acknowledged.
func (w *Traffic) Stop(t testing.TB) int {
	t.Helper()
	w.cancel()
	w.wg.Wait()
	if w.err != nil {
		t.Fatalf("traffic: %v", w.err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), waitLimit)
	defer cancel()
	for p := range w.partitions {
		if err := content.WaitDecided(ctx, w.cluster.Bootstrap(), w.topic, p); err != nil {
			t.Fatal(err)
		}
	}
	return w.count
}

// send writes n records to every partition. Stop doesn't interrupt send, because after cancelling a kgo producer, nobody could tell whether
// its records are in the log.
func (w *Traffic) send(cl *kgo.Client, round, n int, kind string) error {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	var rs []*kgo.Record
	for p := range w.partitions {
		for i := range n {
			rs = append(rs, &kgo.Record{
				Topic:     w.topic,
				Partition: p,
				Key:       []byte(kind),
				Value:     fmt.Appendf(nil, "%s %d.%d", kind, round, i),
			})
		}
	}
	if err := cl.ProduceSync(ctx, rs...).FirstErr(); err != nil {
		return fmt.Errorf("%s, round %d: %w", kind, round, err)
	}
	w.mu.Lock()
	w.count += len(rs)
	w.mu.Unlock()
	return nil
}

func (w *Traffic) writePlain(ctx context.Context, cl *kgo.Client) error {
	for i := 0; backoff.Sleep(ctx, 10*time.Millisecond); i++ {
		if err := w.send(cl, i, 1+i%7, "plain"); err != nil {
			return err
		}
	}
	return nil
}

// writeTransactions writes transactions until ctx ends. After some errors, kgo can't continue with its producer id, for example when
// brokers restart and no Metadata response lists the coordinator. writeTransactions then creates a new client with the same transactional
// id, like a restarted application. The new client aborts the open transaction.
func (w *Traffic) writeTransactions(ctx context.Context) error {
	for round, failed := 0, 0; ctx.Err() == nil; {
		cl, err := trafficClient(w.cluster, kgo.TransactionalID(w.topic+"-traffic"), kgo.TransactionTimeout(30*time.Second))
		if err != nil {
			return err
		}
		was := round
		err = w.transact(ctx, cl, &round)
		cl.Close()
		failed++
		if round > was {
			failed = 0
		}
		if err != nil && failed > 10 {
			return err
		}
	}
	return nil
}

func (w *Traffic) transact(ctx context.Context, cl *kgo.Client, round *int) error {
	for ; backoff.Sleep(ctx, 50*time.Millisecond); *round++ {
		if err := cl.BeginTransaction(); err != nil {
			return fmt.Errorf("begin of transaction %d: %w", *round, err)
		}
		how := kgo.TryCommit
		if *round%3 == 0 {
			how = kgo.TryAbort
		}
		if err := w.send(cl, *round, 2, "txn"); err != nil { // a broker restart may fail a transaction: abort it
			how = kgo.TryAbort
		}
		end, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
		err := cl.EndTransaction(end, how)
		cancel()
		if err != nil {
			return fmt.Errorf("end of transaction %d: %w", *round, err)
		}
	}
	return nil
}
