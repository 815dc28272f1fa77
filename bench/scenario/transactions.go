package scenario

import (
	"context"
	"encoding/binary"
	"fmt"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/bench/lab"
	"github.com/lockstep-kafka/lockstep/bench/measure"
	"github.com/lockstep-kafka/lockstep/bench/peer"
	"github.com/lockstep-kafka/lockstep/bench/report"
)

const (
	txnProducers  = 12
	txnPartitions = 4
	txnRecords    = 100
	txnLasts      = 100 * time.Millisecond // the commit interval of Kafka Streams with exactly-once processing
)

// transactions measures the lag and the CPU time behind producers whose transactions overlap.
func transactions(l *lab.Lab, o Options) *Scenario {
	s := &Scenario{
		Scenario: report.Scenario{
			Name: "transactions", Title: "Transactions", Chart: "p99_ms", Ratios: []string{"p50_ms", "p99_ms", "cpu_pct"},
			About: "Twelve producers each write 100 records of 1 KiB to 4 partitions, and commit them 100 ms later, so their transactions overlap. " +
				"The lag runs from the commit's request until the whole transaction has reached a consumer on the destination's broker. " +
				"The copier reads committed records and writes without transactions, so a failover would find some of them in part.",
			Metrics: []string{"p50_ms", "p99_ms", "mb_s", "cpu_pct", "rss_mb"},
		},
		Rounds:  o.rounds(),
		Prepare: func(ctx context.Context) error { return clear(ctx, l) },
	}
	add := func(name string, start func(ctx context.Context, topic string) (*peer.Process, func(), error)) {
		s.Runs = append(s.Runs, Run{
			Peer: name, Warms: name == report.Subject,
			Do: func(ctx context.Context, _ int) ([]report.Sample, error) {
				defer tidy(ctx, l)
				x := &txnLoad{l: l, topic: fmt.Sprintf("transactions-%d", time.Now().UnixMilli())}
				if err := lab.Create(ctx, l.Source, x.topic, txnPartitions, nil); err != nil {
					return nil, err
				}
				p, end, err := start(ctx, x.topic)
				if err != nil {
					return nil, err
				}
				defer end()
				return one(x.measure(ctx, p, o.lasts()))
			},
		})
	}
	add(report.Subject, func(ctx context.Context, topic string) (*peer.Process, func(), error) {
		p, err := peer.StartLockstep(ctx, l, peer.LockstepOptions{Topics: []string{topic}, Profile: s.Name, OneWay: o.OneWay})
		if err != nil {
			return nil, nil, err
		}
		return p.Process, p.End, nil
	})
	add("kgo copier", func(ctx context.Context, topic string) (*peer.Process, func(), error) {
		p, err := peer.StartCopier(ctx, l, peer.CopierOptions{Topic: topic, Dst: topic, Partitions: txnPartitions, Committed: true})
		return p, p.End, err
	})
	return s
}

// txnLoad is one turn's producers and its consumer. Each record begins with its transaction's index in all.
type txnLoad struct {
	l     *lab.Lab
	topic string

	mu  sync.Mutex
	all []txn
}

type txn struct {
	committed, arrived time.Time
	records            int // that have arrived
}

func (x *txnLoad) measure(ctx context.Context, p *peer.Process, lasts time.Duration) (v map[string]float64, err error) {
	ctx, cancel := context.WithTimeout(ctx, turnLimit+lasts)
	defer cancel()
	g, ctx := errgroup.WithContext(ctx)
	done := make(chan struct{})
	for i := range txnProducers {
		g.Go(func() error { return x.produce(ctx, i, done) })
	}
	reading, stop := context.WithCancel(ctx)
	defer stop()
	g.Go(func() error { return x.consume(reading) })
	g.Go(func() (err error) {
		defer stop()
		defer close(done)
		v, err = x.watch(ctx, p, lasts)
		return err
	})
	err = g.Wait()
	return v, err
}

// watch measures the transactions that begin within lasts, once the peer has caught up.
func (x *txnLoad) watch(ctx context.Context, p *peer.Process, lasts time.Duration) (map[string]float64, error) {
	begun := func() int {
		x.mu.Lock()
		defer x.mu.Unlock()
		return len(x.all)
	}
	if err := until(ctx, p, "the first transactions", func() bool { return x.lags(0, 10*txnProducers) != nil }); err != nil {
		return nil, err
	}
	from := begun()
	v, err := usageDuring(x.l, p, func() error { return lab.Sleep(ctx, lasts) })
	if err != nil {
		return nil, err
	}
	to := begun()
	if err := until(ctx, p, "each committed record, once", func() bool { return x.lags(from, to) != nil }); err != nil {
		return nil, err
	}
	lags := x.lags(from, to)
	v["p50_ms"], v["p99_ms"] = lags.Quantile(0.5), lags.Quantile(0.99)
	v["mb_s"] = float64((to-from)*txnRecords*1024) / 1e6 / lasts.Seconds()
	return v, nil
}

// lags returns nil unless all of these transactions have arrived.
func (x *txnLoad) lags(from, to int) *measure.Latency {
	x.mu.Lock()
	defer x.mu.Unlock()
	if to > len(x.all) {
		return nil
	}
	out := measure.NewLatency()
	for _, t := range x.all[from:to] {
		if t.records != txnRecords {
			return nil
		}
		out.Record(t.arrived.Sub(t.committed))
	}
	return out
}

// produce ends between two transactions, so that none stays open on the source.
func (x *txnLoad) produce(ctx context.Context, i int, done <-chan struct{}) error {
	cl, err := plainProducer(x.l.Source.Addr(1),
		kgo.TransactionalID(fmt.Sprintf("%s-%d", x.topic, i)), kgo.ProducerLinger(5*time.Millisecond))
	if err != nil {
		return err
	}
	defer cl.Close()
	err = lab.Sleep(ctx, txnLasts*time.Duration(i)/txnProducers)
	for ; err == nil; err = x.transact(ctx, cl) {
		select {
		case <-done:
			return nil
		default:
		}
	}
	return fmt.Errorf("transactional producer: %w", err)
}

func (x *txnLoad) transact(ctx context.Context, cl *kgo.Client) error {
	due := time.Now().Add(txnLasts)
	if err := cl.BeginTransaction(); err != nil {
		return err
	}
	x.mu.Lock()
	n := len(x.all)
	x.all = append(x.all, txn{})
	x.mu.Unlock()
	value := make([]byte, 1024)
	binary.BigEndian.PutUint64(value, uint64(n))
	if err := cl.ProduceSync(ctx, spread(x.topic, txnPartitions, txnRecords, value)...).FirstErr(); err != nil {
		return err
	}
	if err := lab.Sleep(ctx, time.Until(due)); err != nil {
		return err
	}
	x.mu.Lock()
	x.all[n].committed = time.Now()
	x.mu.Unlock()
	return cl.EndTransaction(ctx, kgo.TryCommit)
}

func (x *txnLoad) consume(ctx context.Context) error {
	cl, err := kgo.NewClient(kgo.SeedBrokers(x.l.Dest.Addr(1)), kgo.ConsumeTopics(x.topic), kgo.MetadataMinAge(100*time.Millisecond),
		kgo.MetadataMaxAge(time.Second), kgo.FetchMaxWait(time.Second))
	if err != nil {
		return err
	}
	defer cl.Close()
	for ctx.Err() == nil {
		fs := cl.PollFetches(ctx)
		now := time.Now()
		x.mu.Lock()
		fs.EachRecord(func(r *kgo.Record) {
			t := &x.all[binary.BigEndian.Uint64(r.Value)]
			t.arrived, t.records = now, t.records+1
		})
		x.mu.Unlock()
	}
	return nil
}
