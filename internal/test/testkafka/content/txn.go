package content

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/test/await"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

// producer is a franz-go client that writes test records to partition 0 of a topic. It is used for transactions and idempotent batches,
// which this package doesn't encode by hand.
type producer struct {
	*kgo.Client
	topic string
}

func (f *Writer) producer(codec kgo.CompressionCodec, opts ...kgo.Opt) (*producer, error) {
	o := append([]kgo.Opt{
		kgo.SeedBrokers(f.Cluster.Seeds()...), kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.ProducerBatchCompression(codec), kgo.ProducerLinger(30 * time.Millisecond),
	}, opts...)
	cl, err := kgo.NewClient(o...)
	if err != nil {
		return nil, fmt.Errorf("content: %w", err)
	}
	return &producer{cl, f.Topic}, nil
}

// put writes one batch with a record for each "key=value". The value "null" makes a tombstone.
func (p *producer) put(ctx context.Context, kvs ...string) error {
	var rs []*kgo.Record
	for _, kv := range kvs {
		k, v, _ := strings.Cut(kv, "=")
		r := &kgo.Record{Topic: p.topic, Key: []byte(k), Value: []byte(v)}
		if v == "null" {
			r.Value = nil
		}
		rs = append(rs, r)
	}
	return p.ProduceSync(ctx, rs...).FirstErr()
}

// step is one action, such as a write or a commit, in a script that fills a test topic with transactions or compacted records.
type step func(context.Context) error

func run(ctx context.Context, steps ...step) error {
	for i, s := range steps {
		if err := s(ctx); err != nil {
			return fmt.Errorf("step %d: %w", i, err)
		}
	}
	return nil
}

func (p *producer) begin() step { return func(context.Context) error { return p.BeginTransaction() } }

func (p *producer) end(how kgo.TransactionEndTry) step {
	return func(ctx context.Context) error { return p.EndTransaction(ctx, how) }
}

func (p *producer) puts(kvs ...string) step {
	return func(ctx context.Context) error { return p.put(ctx, kvs...) }
}

// writeTransactions writes committed, aborted and interleaved transactions, mixed with non-transactional records.
func writeTransactions(ctx context.Context, f *Writer) error {
	var ps []*producer
	for i := range 4 {
		opts := []kgo.Opt{kgo.DisableIdempotentWrite()}
		if i > 0 {
			opts = []kgo.Opt{kgo.TransactionalID(fmt.Sprintf("%s-%d", f.Topic, i))}
		}
		p, err := f.producer(kgo.NoCompression(), opts...)
		if err != nil {
			return err
		}
		defer p.Close()
		ps = append(ps, p)
	}
	plain := ps[0]
	a := ps[1]
	b := ps[2]
	c := ps[3]
	const commit, abort = kgo.TryCommit, kgo.TryAbort
	if err := run(
		ctx,
		plain.puts("n=0", "n=1"),
		a.begin(), a.puts("a=committed", "a=2"), a.end(commit),
		b.begin(), b.puts("b=aborted", "b=2"), b.puts("b=3"), b.end(abort),
		// b's aborted transaction encloses c's committed transaction. The plain record belongs to neither.
		b.begin(), b.puts("b=x1"), c.begin(), c.puts("c=d1"), plain.puts("n=2"),
		b.puts("b=x2"), c.puts("c=d2"), c.end(commit), b.puts("b=x3"), b.end(abort),
		// a's committed transaction encloses b's aborted transaction. Then c's two transactions follow each other without a gap.
		a.begin(), a.puts("a=y1"), b.begin(), b.puts("b=z1", "b=z2"), b.end(abort), a.puts("a=y2"), a.end(commit),
		c.begin(), c.puts("c=e1"), c.end(abort), c.begin(), c.puts("c=e2"), c.end(commit),
		// The log's last records are aborted, and its last batch is a transaction marker.
		plain.puts("n=3"), b.begin(), b.puts("b=last"), b.end(abort),
	); err != nil {
		return err
	}
	return WaitDecided(ctx, f.Cluster.Bootstrap(), f.Topic, 0)
}

// WaitDecided waits until no transaction is open in a partition. The wait is needed because the coordinator responds before its markers are
// in the log.
func WaitDecided(ctx context.Context, bootstrap, topic string, partition int32) error {
	return await.Poll{Every: 20 * time.Millisecond}.For(ctx, func(ctx context.Context) error {
		var ends [2]int64
		for i, iso := range []oracle.Isolation{oracle.ReadCommitted, oracle.ReadUncommitted} {
			o, err := oracle.ListOffset(ctx, bootstrap, topic, partition, iso, oracle.Latest)
			if err != nil {
				return await.Permanent(err)
			}
			ends[i] = o.Offset
		}
		if ends[0] != ends[1] {
			return fmt.Errorf("content: a transaction stays open at %d of %s-%d", ends[0], topic, partition)
		}
		return nil
	})
}

// OpenTransaction begins a transaction, writes records to the topic, and leaves the transaction open, so that the last stable offset stops
// advancing. The returned function ends the transaction, and waits until the marker is in the log. No other transaction may be open in the
// partition at that time.
func (f *Writer) OpenTransaction(ctx context.Context, kvs ...string) (end func(ctx context.Context, commit bool) error, err error) {
	p, err := f.producer(kgo.NoCompression(), kgo.TransactionalID(fmt.Sprintf("%s-open-%d", f.Topic, time.Now().UnixNano())))
	if err != nil {
		return nil, err
	}
	if err := run(ctx, p.begin(), p.puts(kvs...)); err != nil {
		p.Close()
		return nil, err
	}
	return func(ctx context.Context, commit bool) error {
		defer p.Close()
		if err := p.EndTransaction(ctx, kgo.TransactionEndTry(commit)); err != nil {
			return err
		}
		return WaitDecided(ctx, f.Cluster.Bootstrap(), f.Topic, 0)
	}, nil
}

// writeCompacted writes records so that compaction leaves every kind of hole. It returns when the log cleaner has compacted the topic.
func writeCompacted(ctx context.Context, f *Writer) error {
	var err error
	mk := func(codec kgo.CompressionCodec, opts ...kgo.Opt) *producer {
		if err != nil {
			return nil
		}
		var p *producer
		p, err = f.producer(codec, opts...)
		return p
	}
	none, raw := kgo.NoCompression(), kgo.DisableIdempotentWrite()
	plain, gz := mk(none, raw), mk(kgo.GzipCompression(), raw)
	id1, id2 := mk(none), mk(none)
	ta := mk(none, kgo.TransactionalID(f.Topic+"-a"))
	tb := mk(none, kgo.TransactionalID(f.Topic+"-b"))
	for _, p := range []*producer{plain, gz, id1, id2, ta, tb} {
		if p != nil {
			defer p.Close()
		}
	}
	if err != nil {
		return err
	}
	a, b := strings.Repeat("a", 200), strings.Repeat("b", 200)
	err = run(
		ctx,
		plain.puts("k0=a0", "k1=a1"), // is removed, which leaves a hole at the start of the log
		plain.puts("k1=b1", "k2=b2", "k3=b3", "k4=b4", "k5=b5"),
		plain.puts("k5=c5"),                   // is removed, which leaves a hole between batches
		plain.puts("k0=c0", "k2=c2", "k6=c6"), // keeps some of its records
		id1.puts("x1=i1", "x2=i1"),            // is removed, because it isn't the idempotent producer's last batch
		id1.puts("x1=i2", "x2=i2"),            // stays as an empty batch, because it is the producer's last
		id2.puts("x1=j1", "x2=j2"),
		gz.puts("g1="+a, "g2="+a, "g3="+a, "g4="+a), // compressed, with holes
		gz.puts("g2="+b, "g4="+b),
		ta.begin(), ta.puts("t1=a", "t2=a"), ta.end(kgo.TryCommit),
		tb.begin(), tb.puts("t1=X", "t3=X"), tb.end(kgo.TryAbort),
		ta.begin(), ta.puts("t2=b"), ta.end(kgo.TryCommit),
		plain.puts("k3=null", "k7=d7"), // a tombstone
		plain.puts("t2=c"),
	)
	if err != nil {
		return err
	}
	return f.waitCleaned(ctx)
}

// waitCleaned waits until the log has both a batch with holes and an empty batch. Meanwhile it appends records, because the log cleaner
// skips the active segment, and a segment rolls only at an append after segment.ms. Finally it stops further compaction, so that every
// later reader sees the same log.
func (f *Writer) waitCleaned(ctx context.Context) error {
	frozen := false
	var before []oracle.Batch
	for i := 0; ; i++ {
		batches, err := oracle.Batches(ctx, f.Cluster.Bootstrap(), f.Topic, 0)
		if err != nil {
			return err
		}
		holes, empty := Cleaned(batches)
		switch {
		case frozen && reflect.DeepEqual(before, batches):
			return nil
		case frozen: // a compaction that began earlier may still be running
		case holes && empty:
			if err := SetConfig(ctx, f.Cluster.Bootstrap(), f.Topic, "min.compaction.lag.ms", "604800000"); err != nil {
				return err
			}
			frozen = true
		case i%2 == 0:
			if err := f.write(ctx, oracle.None, rec(time.Now().UnixMilli(), "roll", fmt.Sprint(i))); err != nil {
				return err
			}
		}
		before = batches
		select {
		case <-ctx.Done():
			return errors.Join(fmt.Errorf("the cleaner left no holes: %v", batches), ctx.Err())
		case <-time.After(500 * time.Millisecond): // more than log.cleaner.backoff.ms
		}
	}
}

// Cleaned reports whether the log cleaner has left a batch with holes, and whether it has left a batch without records.
func Cleaned(batches []oracle.Batch) (holes, empty bool) {
	for _, b := range batches {
		if b.Control() {
			continue
		}
		holes = holes || (b.Count > 0 && b.Count <= b.LastDelta)
		empty = empty || b.Count == 0
	}
	return holes, empty
}
