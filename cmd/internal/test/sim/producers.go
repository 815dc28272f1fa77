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

func (c *workload) startProducers(ctx context.Context, rnd func(uint64) *rand.Rand) {
	c.producers.Go(func() { c.produce(ctx, rnd(1)) })
	for n, protocol := range []string{"new", "old"} {
		name := protocol + "-protocol"
		c.producers.Go(func() { c.transact(ctx, name, protocol, c.transactional(name, protocol), rnd(uint64(2+n))) })
	}
	if c.Has("acks1") {
		c.producers.Go(func() { c.produceAcks1(ctx, rnd(6)) })
	}
}

// producerOptions returns the options that the words "packed" and "hasty" add for the named producer. No producer uses zstd: a finalizer
// closes the zstd decoder's channel, and that crashes the process if the channel was created in virtual time.
func (c *workload) producerOptions(name string) (opts []kgo.Opt) {
	codec, writes := map[string]kgo.CompressionCodec{
		idempotentProducer: kgo.Lz4Compression(), plainProducer: kgo.GzipCompression(),
		"new-protocol": kgo.GzipCompression(), "old-protocol": kgo.SnappyCompression(), applicationGroup: kgo.NoCompression(),
	}[name]
	if writes && c.Has("packed") {
		opts = append(opts, kgo.ProducerBatchCompression(codec), kgo.ProducerBatchMaxBytes(1024),
			kgo.ProducerLinger(5*time.Millisecond), kgo.WithHooks(paddingHook{}))
	}
	if writes && c.Has("hasty") {
		opts = append(opts, kgo.ProduceRequestTimeout(time.Second))
	}
	return opts
}

// paddingHook is a producer hook that adds a compressible header to each record. It is needed because franz-go compresses a batch only if
// that saves bytes.
type paddingHook struct{}

// OnProduceRecordBuffered implements [kgo.HookProduceRecordBuffered].
func (paddingHook) OnProduceRecordBuffered(r *kgo.Record) {
	r.Headers = []kgo.RecordHeader{{Key: "padding", Value: bytes.Repeat([]byte{'.'}, 200)}}
}

// transactional returns a transactional client that uses the "new" or the "old" version of the transaction protocol.
func (c *workload) transactional(name, protocol string) *kgo.Client {
	opts := []kgo.Opt{kgo.TransactionalID(name), kgo.TransactionTimeout(transactionTimeout)}
	if protocol == "old" {
		opts = append(opts, kgo.MaxVersions(kversion.V3_7_0()))
	}
	return c.client(name, opts...)
}

// produce runs the idempotent producer. Without the word "hasty", the producer retries for ever, so any error is fatal.
func (c *workload) produce(ctx context.Context, rnd *rand.Rand) {
	opts := []kgo.Opt{kgo.StopProducerOnDataLossDetected()}
	if c.Has("hasty") {
		opts = append(opts, kgo.RecordDeliveryTimeout(5*time.Second), kgo.RequestTimeoutOverhead(time.Second))
	}
	cl := c.client(idempotentProducer, opts...)
	defer cl.Close()
	for n := 0; c.awaitNextWrite(rnd); {
		burst := 1
		if c.Has("packed") && rnd.IntN(8) == 0 {
			burst += rnd.IntN(16)
		}
		for end := n + burst; n < end; n++ {
			sent := time.Now()
			cl.Produce(ctx, c.observed.newRecord(eventsTopic, rnd.Int32N(partitions), fmt.Sprint("event-", n)),
				func(r *kgo.Record, err error) {
					c.onProduceResult(ctx, idempotentProducer, r, sent, err, c.Has("hasty") && !isFinalRefusal(err))
				})
		}
	}
	_ = cl.Flush(ctx) // fails only if ctx ends, which is reported separately
}

// produceAcks1 runs a producer with acks=1 and without idempotence. The producer never retries, so none of its records may be duplicated.
func (c *workload) produceAcks1(ctx context.Context, rnd *rand.Rand) {
	cl := c.client(plainProducer, kgo.RequiredAcks(kgo.LeaderAck()), kgo.DisableIdempotentWrite(),
		kgo.RecordRetries(0), kgo.RecordDeliveryTimeout(30*time.Second))
	defer cl.Close()
	for n := 0; c.awaitNextWrite(rnd); n++ {
		sent := time.Now()
		cl.Produce(ctx, c.observed.newRecord(eventsTopic, rnd.Int32N(partitions), fmt.Sprint("plain-", n)), func(r *kgo.Record, err error) {
			c.onProduceResult(ctx, plainProducer, r, sent, err, !isFinalRefusal(err))
		})
	}
	_ = cl.Flush(ctx) // fails only if ctx ends, which is reported separately
}

// onProduceResult stores the outcome of a record. If mayGiveUp is true, the producer's settings allow it to give up on the record. That is
// accepted only if a step has disturbed the producer, or if Lockstep had not started yet.
func (c *workload) onProduceResult(ctx context.Context, name string, r *kgo.Record, sent time.Time, err error, mayGiveUp bool) {
	switch {
	case err == nil:
		c.observed.setOutcome(acknowledged, r)
	case ctx.Err() != nil:
	case mayGiveUp && (!c.observed.acknowledgedBefore(sent) || c.disturbances.anySince(sent.Add(-recoveryTime), anyStep)):
		c.observed.setOutcome(unknown, r)
		c.Count(plot.Events, "a producer gives a record up, as its settings say", 1)
	default:
		c.observed.setOutcome(unknown, r)
		c.reportFatal(name, err)
	}
}

func (j *observations) acknowledgedBefore(t time.Time) bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	for _, w := range j.writes {
		if w.outcome == acknowledged && w.outcomeAt.Before(t) {
			return true
		}
	}
	return false
}
