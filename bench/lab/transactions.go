package lab

import (
	"context"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"
)

// FillTransactions is Fill for one partition, to which some producers side by side commit transactions of Min records.
func (l *Lab) FillTransactions(ctx context.Context, s Shape) (Data, error) {
	const producers = 16
	if err := Create(ctx, l.Source, s.Topic, 1, nil); err != nil {
		return Data{}, err
	}
	began := time.Now()
	all, ctx := errgroup.WithContext(ctx)
	for n := range producers {
		all.Go(func() error {
			cl, err := kgo.NewClient(kgo.SeedBrokers(l.Source.Addr(1)),
				kgo.TransactionalID(fmt.Sprint(s.Topic, n)), kgo.DefaultProduceTopic(s.Topic),
				kgo.ProducerBatchCompression(kgo.NoCompression()), kgo.ProducerLinger(time.Second),
				kgo.ConcurrentTransactionsBackoff(time.Millisecond))
			if err != nil {
				return err
			}
			defer cl.Close()
			value := newGenerator(s, uint64(n)).value(nil)
			for left := s.Bytes / producers; left > 0 && err == nil; left -= int64(s.Min * s.Record) {
				err = commit(ctx, cl, value, s.Min)
			}
			return err
		})
	}
	if err := all.Wait(); err != nil {
		return Data{}, fmt.Errorf("fill %s: %w", s.Topic, err)
	}
	return l.filled(s, began)
}

func commit(ctx context.Context, cl *kgo.Client, value []byte, records int) error {
	if err := cl.BeginTransaction(); err != nil {
		return err
	}
	first := kgo.AbortingFirstErrPromise(cl)
	for range records {
		cl.Produce(ctx, &kgo.Record{Value: value}, first.Promise())
	}
	if err := cl.Flush(ctx); err != nil {
		return err
	}
	if err := first.Err(); err != nil {
		return err
	}
	return cl.EndTransaction(ctx, kgo.TryCommit)
}
