package archive

import (
	"context"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// partitionLog reads a partition as the broker stores it.
type partitionLog struct {
	cl        *kgo.Client
	topic     string
	partition int32
}

func (l partitionLog) String() string { return partkey.Of(l.topic, l.partition).String() }

// bounds returns the log start offset and the high watermark.
func (l partitionLog) bounds(ctx context.Context) (start, end int64, _ error) {
	err := ask.AtLeader(ctx, l.cl, l.topic, l.partition, func(ctx context.Context, leader kmsg.Requestor, t logread.Target) (err error) {
		start, err = logread.OffsetOf(ctx, leader, logread.Start, t)
		if err != nil {
			return err
		}
		end, err = logread.OffsetOf(ctx, leader, logread.HighWatermark, t)
		return err
	})
	if err != nil {
		return 0, 0, fmt.Errorf("%s: ask for the ends of the log: %w", l, err)
	}
	return start, end, nil
}

// eachBatch calls f for the committed batches at the offsets [from, to), without the transactions' markers. It fails if a transaction in
// that range stays open, because committed records may lie behind the transaction.
func (l partitionLog) eachBatch(ctx context.Context, from, to int64, f func(protocol.Batch) error) error {
	read := func(from int64) (c logread.Chunk, _ error) {
		err := ask.AtLeader(ctx, l.cl, l.topic, l.partition, func(ctx context.Context, leader kmsg.Requestor, t logread.Target) (err error) {
			q := logread.Query{Target: t, MaxBytes: 1 << 20, MaxWait: 500 * time.Millisecond, Committed: true}
			c, err = logread.Read(ctx, leader, q, from, to)
			return err
		})
		if err != nil {
			return c, fmt.Errorf("%s: read at the brokers' offset %d: %w", l, from, err)
		}
		return c, nil
	}
	return logread.Each(from, to, read, func(b protocol.Batch, aborted bool) error {
		if aborted || b.IsControl() {
			return nil
		}
		return f(b)
	})
}
