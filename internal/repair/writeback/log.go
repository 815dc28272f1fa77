package writeback

import (
	"context"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// Log reads the raw batches of one partition, as a Kafka client gets them from its brokers or proxies. The repair commands use it to search
// both clusters for records.
type Log interface {
	// Ends returns the log start and the high watermark.
	Ends(ctx context.Context) (start, end int64, _ error)
	// Batches calls f for each batch that overlaps the offsets [from, to). That includes transaction markers, and the batches of open or
	// aborted transactions. f may change a batch, which is valid only during the call.
	Batches(ctx context.Context, from, to int64, f func(protocol.Batch) error) error
}

// LogOf returns a Log that reads a partition through cl.
func LogOf(cl *kgo.Client, topic string, partition int32) Log { return remoteLog{cl, topic, partition} }

// remoteLog implements Log by sending ListOffsets and Fetch requests to the partition's leader.
type remoteLog struct {
	cl        *kgo.Client
	topic     string
	partition int32
}

func (l remoteLog) Ends(ctx context.Context) (start, end int64, err error) {
	err = ask.AtLeader(ctx, l.cl, l.topic, l.partition, func(ctx context.Context, leader kmsg.Requestor, t logread.Target) (err error) {
		start, err = logread.OffsetOf(ctx, leader, logread.Start, t)
		if err == nil {
			end, err = logread.OffsetOf(ctx, leader, logread.HighWatermark, t)
		}
		return err
	})
	if err != nil {
		err = fmt.Errorf("ask for the ends of the log: %w", err)
	}
	return start, end, err
}

func (l remoteLog) Batches(ctx context.Context, from, to int64, f func(protocol.Batch) error) error {
	return logread.Each(from, to, func(from int64) (c logread.Chunk, err error) {
		err = ask.AtLeader(ctx, l.cl, l.topic, l.partition, func(ctx context.Context, leader kmsg.Requestor, t logread.Target) (err error) {
			c, err = logread.Read(ctx, leader, logread.Query{Target: t, MaxBytes: 4 << 20, MaxWait: 500 * time.Millisecond}, from, to)
			return err
		})
		if err != nil {
			err = fmt.Errorf("read at offset %d: %w", from, err)
		}
		return c, err
	}, func(b protocol.Batch, _ bool) error { return f(b) })
}
