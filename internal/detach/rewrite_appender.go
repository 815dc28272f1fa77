package detach

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/ctxsync"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// `lockstep detach --rewrite` appends a partition's visible records to the same partition again. A Produce request has only one batch for a
// partition, and each hole in the log begins a new batch. So waiting for each response, or for the replicas, would be too slow. This file
// therefore pipelines the requests on one connection, with acks=1. Occasionally, and at the end, it sends a batch with acks=all, which also
// confirms all earlier batches. If an earlier batch was lost, a later batch lands at an unexpected offset or leader epoch. The appended
// records then stay hidden.
const (
	maxInFlight          = 64       // requests that may be waiting for a response
	maxUnreplicatedBytes = 16 << 20 // bytes that may be sent between two requests with acks=all
)

// appender is a pipelining producer for `lockstep detach --rewrite`, which appends a partition's visible records to the same partition
// again. It checks that each batch lands directly after the previous batch.
type appender struct {
	*log
	cl      *kgo.Client
	sent    sentHook
	results []chan error // one channel for each request in flight, oldest first

	// pending is the batch that was added most recently. It is not sent yet, because it may turn out to be the final batch, which needs
	// acks=all.
	pending       protocol.Batch
	pendingOffset int64
	bytes         int // bytes sent since the last request with acks=all
}

// sentHook is a Kafka client hook that signals when a Produce request has been written to the connection. The appender waits for the
// signal, so that its next request can't overtake this one.
type sentHook chan struct{}

func (h sentHook) OnBrokerWrite(_ kgo.BrokerMetadata, key int16, _ int, _, _ time.Duration, _ error) {
	if key == int16(kmsg.Produce) {
		ctxsync.Wake(h)
	}
}

// withAppender calls f with an appender. It returns when every batch that f has added is replicated or has failed.
func (l *log) withAppender(ctx context.Context, f func(*appender) error) (err error) {
	a := &appender{log: l, sent: make(sentHook, 1)}
	a.cl, err = kgo.NewClient(append(slices.Clone(l.s.o.Destination),
		kgo.RequiredAcks(kgo.LeaderAck()), kgo.DisableIdempotentWrite(), kgo.WithHooks(a.sent))...)
	if err != nil {
		return err
	}
	defer a.cl.Close()
	err = f(a)
	if err == nil && a.pending != nil {
		return a.confirm(ctx)
	}
	for len(a.results) > 0 { // wait for all writes in flight, so that none lands during the next try
		_ = a.await(0)
	}
	return err
}

// add queues a batch, and keeps a reference to it. The last parameter is the broker's offset at which the batch must land.
func (a *appender) add(ctx context.Context, b protocol.Batch, at int64) (err error) {
	a.bytes += len(a.pending)
	switch {
	case a.pending == nil:
	case a.bytes >= maxUnreplicatedBytes:
		err = a.confirm(ctx)
	default:
		err = a.send(ctx)
	}
	a.pending = b
	a.pendingOffset = at
	return err
}

func (a *appender) send(ctx context.Context) error {
	if err := errors.Join(a.await(maxInFlight-1), a.s.checkNotTakenOver(ctx, a.Topic)); err != nil {
		return err
	}
	result := make(chan error, 1)
	leader := a.cl.Broker(int(a.leader.Leader))
	b := a.pending
	at := a.pendingOffset
	a.results = append(a.results, result)
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		result <- a.produce(ctx, leader, b, at)
	}()
	select {
	case <-a.sent:
	case <-ended:
		select {
		case <-a.sent:
		default:
		}
	}
	return nil
}

// await collects the responses that have arrived, and waits until at most maxLeft requests are in flight. It returns the first failure.
func (a *appender) await(maxLeft int) error {
	// The loop waits for the oldest response while more than maxLeft requests are in flight. After that, it collects only the responses
	// that have already arrived, so that a failure is noticed early.
	for len(a.results) > maxLeft || (len(a.results) > 0 && len(a.results[0]) > 0) {
		err := <-a.results[0]
		a.results = a.results[1:]
		if err != nil {
			return err
		}
	}
	return nil
}

// confirm makes sure that all batches so far are replicated. It waits for the requests in flight, which have only acks=1. It then sends the
// one unsent batch with acks=all, so that the response covers the earlier batches too.
func (a *appender) confirm(ctx context.Context) (err error) {
	for len(a.results) > 0 {
		failed := a.await(0)
		if err == nil {
			err = failed
		}
	}
	err = errors.Join(err, a.s.checkNotTakenOver(ctx, a.Topic))
	if err != nil {
		return err
	}
	a.bytes = 0
	return a.produce(ctx, a.broker(), a.pending, a.pendingOffset)
}

// produce sends one batch to the given broker. Each kgo.Broker belongs to a kgo.Client, and that client's acks setting applies to the
// request.
func (a *appender) produce(ctx context.Context, leader *kgo.Broker, b protocol.Batch, at int64) error {
	req := kmsg.NewPtrProduceRequest()
	req.Acks = -1
	req.TimeoutMillis = 30_000
	req.Topics = []kmsg.ProduceRequestTopic{
		{Topic: a.Topic, TopicID: a.TopicID, Partitions: []kmsg.ProduceRequestTopicPartition{{Partition: a.Partition, Records: b}}},
	}
	resp, err := req.RequestWith(ctx, leader)
	if err != nil {
		return fmt.Errorf("%w: write to %s: %w", errDisturbed, a, err)
	}
	if len(resp.Topics) != 1 || len(resp.Topics[0].Partitions) != 1 {
		return kconn.ErrBadResponse
	}
	part := resp.Topics[0].Partitions[0]
	switch err := kerr.ErrorForCode(part.ErrorCode); {
	case kerr.IsRetriable(err):
		return fmt.Errorf("%w: write to %s: %w", errDisturbed, a, err)
	case err != nil:
		return fmt.Errorf("write %d bytes to %s: %w", len(b), a, err)
	case part.BaseOffset != at:
		return fmt.Errorf("%w: somebody writes to %s at the brokers, and has to stop for a rewrite", errDisturbed, a)
	}
	return nil
}
