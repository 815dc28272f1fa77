package scenario

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/bench/lab"
	"github.com/lockstep-kafka/lockstep/bench/measure"
	"github.com/lockstep-kafka/lockstep/bench/report"
)

const (
	// steadyRate gives each of the many producers a record every 80 ms, by when it has the answer to the one before.
	steadyRate = 500
	steadyWarm = 200 * time.Millisecond
	// floodBytes keeps the logs of a whole scenario in memory, so that no broker deletes during a measurement.
	floodBytes = 160 << 20
	// requestBytes is the limit of a Java producer.
	requestBytes = 1 << 20
)

// writers are the producers of one peer.
type writers struct {
	steady []*kgo.Client
	flood  *kgo.Client
	value  []byte
}

// connect returns when each producer has written to each partition. The caller calls close even after an error.
func (w *writers) connect(ctx context.Context, addr, topic string) error {
	w.value = make([]byte, 1024)
	_, _ = rand.Read(w.value) // it never fails
	dial := func(more ...kgo.Opt) (*kgo.Client, error) {
		return kgo.NewClient(append(more, kgo.SeedBrokers(addr),
			kgo.DefaultProduceTopic(topic), kgo.RecordPartitioner(kgo.ManualPartitioner()),
			kgo.ProducerBatchCompression(kgo.NoCompression()),
			kgo.ConnIdleTimeout(5*time.Minute), kgo.MetadataMinAge(100*time.Millisecond))...)
	}
	var err error
	w.flood, err = dial(kgo.ProducerLinger(5*time.Millisecond),
		kgo.ProducerBatchMaxBytes(requestBytes/lab.StretchedPartitions), kgo.MaxBufferedRecords(8<<10))
	if err != nil {
		return err
	}
	for range report.ManyProducers {
		cl, err := dial(kgo.ProducerLinger(0))
		if err != nil {
			return err
		}
		w.steady = append(w.steady, cl)
	}
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	var all errgroup.Group
	for _, cl := range append([]*kgo.Client{w.flood}, w.steady...) {
		all.Go(func() error {
			first := kgo.AbortingFirstErrPromise(cl)
			for p := range lab.StretchedPartitions {
				cl.Produce(ctx, w.record(p), first.Promise())
			}
			return settle(ctx, cl, first)
		})
	}
	return all.Wait()
}

func (w *writers) close() {
	for _, cl := range append(w.steady, w.flood) {
		if cl != nil {
			cl.Close()
		}
	}
}

func (w *writers) record(n int) *kgo.Record {
	return &kgo.Record{Partition: int32(n % lab.StretchedPartitions), Value: w.value}
}

// settle waits for all answers, and returns the first error.
func settle(ctx context.Context, cl *kgo.Client, first *kgo.FirstErrPromise) error {
	if err := cl.Flush(ctx); err != nil {
		return err
	}
	return first.Err()
}

// measure is one turn.
func (w *writers) measure(ctx context.Context, lasts time.Duration, bytes int64) ([]report.Sample, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*lasts+time.Minute)
	defer cancel()
	var out []report.Sample
	for _, n := range []int{1, report.ManyProducers} {
		waits, err := w.waits(ctx, w.steady[:n], lasts)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", report.ProducersCase(n), err)
		}
		out = append(out, report.Sample{
			Case:   report.ProducersCase(n),
			Values: map[string]float64{"ack_p50_ms": waits.Quantile(0.5), "ack_p99_ms": waits.Quantile(0.99)},
		})
	}
	sent, took, err := w.pour(ctx, bytes)
	if err != nil {
		return nil, fmt.Errorf("at full speed: %w", err)
	}
	out[0].Values["produce_mb_s"], out[0].Values[report.MeasuredSeconds] = float64(sent)/1e6/took.Seconds(), took.Seconds()
	return out, nil
}

// waits lets producers take turns on a fixed schedule, and counts from when each record was due.
func (w *writers) waits(ctx context.Context, producers []*kgo.Client, lasts time.Duration) (*measure.Latency, error) {
	const step = time.Second / steadyRate
	total := int((steadyWarm + lasts) / step)
	waits := measure.NewLatency()
	answers := make(chan error, total)
	began := time.Now()
	for i := range total {
		due := began.Add(time.Duration(i) * step)
		if err := lab.Sleep(ctx, time.Until(due)); err != nil {
			return nil, err
		}
		// The further term moves each producer on to the next partition.
		producers[i%len(producers)].Produce(ctx, w.record(i+i/report.ManyProducers), func(_ *kgo.Record, err error) {
			if due.Sub(began) >= steadyWarm {
				waits.Record(time.Since(due))
			}
			answers <- err
		})
	}
	for range total {
		select {
		case err := <-answers:
			if err != nil {
				return nil, err
			}
		case <-ctx.Done():
			return nil, errors.Join(errors.New("records are not acknowledged"), context.Cause(ctx))
		}
	}
	return waits, nil
}

// pour sends as fast as it can, for a second or up to so many bytes. The time ends with the last answer.
func (w *writers) pour(ctx context.Context, most int64) (sent int64, took time.Duration, _ error) {
	began, first := time.Now(), kgo.AbortingFirstErrPromise(w.flood)
	for n := 0; sent < most && time.Since(began) < time.Second; n++ {
		w.flood.Produce(ctx, w.record(n), first.Promise())
		sent += int64(len(w.value))
	}
	err := settle(ctx, w.flood, first)
	return sent, time.Since(began), err
}
