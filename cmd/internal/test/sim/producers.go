package sim

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
)

const idempotentProducer, plainProducer = "producer", "plain-producer"

func (c *crowd) startProducers(ctx context.Context, rnd func(uint64) *rand.Rand) {
	c.producers.Go(func() { c.produce(ctx, rnd(1)) })
	for n, protocol := range []string{"new", "old"} {
		name := protocol + "-protocol"
		c.producers.Go(func() { c.transact(ctx, name, protocol, c.transactional(name, protocol), rnd(uint64(2+n))) })
	}
	if c.Has("acks1") {
		c.producers.Go(func() { c.producePlainly(ctx, rnd(6)) })
	}
}

// habits returns the options by which a producer differs from the others. None uses zstd, because a finalizer closes the
// channel of its decoder, which ends the process if that was made in virtual time.
func (c *crowd) habits(name string) (opts []kgo.Opt) {
	codec, writes := map[string]kgo.CompressionCodec{
		idempotentProducer: kgo.Lz4Compression(), plainProducer: kgo.GzipCompression(),
		"new-protocol": kgo.GzipCompression(), "old-protocol": kgo.SnappyCompression(), applicationGroup: kgo.NoCompression(),
	}[name]
	if writes && c.Has("packed") {
		opts = append(opts, kgo.ProducerBatchCompression(codec), kgo.ProducerBatchMaxBytes(1024),
			kgo.ProducerLinger(5*time.Millisecond), kgo.WithHooks(padding{}))
	}
	if writes && c.Has("hasty") {
		opts = append(opts, kgo.ProduceRequestTimeout(time.Second))
	}
	return opts
}

// padding makes records worth compressing, because franz-go sends a batch as it is unless that saves bytes.
type padding struct{}

// OnProduceRecordBuffered implements [kgo.HookProduceRecordBuffered].
func (padding) OnProduceRecordBuffered(r *kgo.Record) {
	r.Headers = []kgo.RecordHeader{{Key: "padding", Value: bytes.Repeat([]byte{'.'}, 200)}}
}

// transactional returns a client that speaks the new or the old protocol of transactions.
func (c *crowd) transactional(name, protocol string) *kgo.Client {
	opts := []kgo.Opt{kgo.TransactionalID(name), kgo.TransactionTimeout(transactionTimeout)}
	if protocol == "old" {
		opts = append(opts, kgo.MaxVersions(kversion.V3_7_0()))
	}
	return c.client(name, opts...)
}

// produce is an idempotent producer. Unless it is hasty it retries for ever, so any error is fatal.
func (c *crowd) produce(ctx context.Context, rnd *rand.Rand) {
	opts := []kgo.Opt{kgo.StopProducerOnDataLossDetected()}
	if c.Has("hasty") {
		opts = append(opts, kgo.RecordDeliveryTimeout(5*time.Second), kgo.RequestTimeoutOverhead(time.Second))
	}
	cl := c.client(idempotentProducer, opts...)
	defer cl.Close()
	for n := 0; c.next(rnd); {
		burst := 1
		if c.Has("packed") && rnd.IntN(8) == 0 {
			burst += rnd.IntN(16)
		}
		for end := n + burst; n < end; n++ {
			sent := time.Now()
			cl.Produce(ctx, c.journal.send(eventsTopic, rnd.Int32N(partitions), fmt.Sprint("event-", n)), func(r *kgo.Record, err error) {
				c.answered(ctx, idempotentProducer, r, sent, err, c.Has("hasty") && !refused(err))
			})
		}
	}
	_ = cl.Flush(ctx) // the end of ctx is a fault of its own
}

// producePlainly writes with acks=1 and without idempotence. It never retries, so nothing of it may be there twice.
func (c *crowd) producePlainly(ctx context.Context, rnd *rand.Rand) {
	cl := c.client(plainProducer, kgo.RequiredAcks(kgo.LeaderAck()), kgo.DisableIdempotentWrite(),
		kgo.RecordRetries(0), kgo.RecordDeliveryTimeout(30*time.Second))
	defer cl.Close()
	for n := 0; c.next(rnd); n++ {
		sent := time.Now()
		cl.Produce(ctx, c.journal.send(eventsTopic, rnd.Int32N(partitions), fmt.Sprint("plain-", n)), func(r *kgo.Record, err error) {
			c.answered(ctx, plainProducer, r, sent, err, !refused(err))
		})
	}
	_ = cl.Flush(ctx) // the end of ctx is a fault of its own
}

// answered notes a record's fate. A producer may give one up by its own settings, but only if a step has disturbed it, or if
// Lockstep had yet to start.
func (c *crowd) answered(ctx context.Context, name string, r *kgo.Record, sent time.Time, err error, mayGiveUp bool) {
	switch {
	case err == nil:
		c.journal.tell(acknowledged, r)
	case ctx.Err() != nil:
	case mayGiveUp && (!c.journal.acknowledgedBefore(sent) || c.weather.since(sent.Add(-recovery), anyStep)):
		c.journal.tell(unknown, r)
		c.Count(plot.Events, "a producer gives a record up, as its settings say", 1)
	default:
		c.journal.tell(unknown, r)
		c.fatal(name, err)
	}
}

func (j *journal) acknowledgedBefore(t time.Time) bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	for _, w := range j.writes {
		if w.fate == acknowledged && w.told.Before(t) {
			return true
		}
	}
	return false
}
