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

	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/turn"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// A request holds one batch for a partition, and each hole in a log begins a batch. So a copy can't afford to wait for
// each answer, or for the replicas. It sends ahead on one connection with acks=1. Now and then, and at its end, a batch
// goes with acks=all, which vouches for all before it. Whatever goes wrong in between moves a base offset or changes a
// leader epoch, and the copy is then not used.
const (
	ahead       = 64       // requests without an answer
	unconfirmed = 16 << 20 // bytes that the replicas may lack
)

// appender appends batches to a log, each of which must land right after the one before.
type appender struct {
	*log
	cl      *kgo.Client
	sent    sentHook
	answers []chan error // oldest first

	held   protocol.Batch // the newest batch, which may be the last
	heldAt int64
	bytes  int // since the last acks=all
}

// sentHook tells that a Produce is on the wire, so that the next one can't overtake it.
type sentHook chan struct{}

func (h sentHook) OnBrokerWrite(_ kgo.BrokerMetadata, key int16, _ int, _, _ time.Duration, _ error) {
	if key == int16(kmsg.Produce) {
		turn.Wake(h)
	}
}

// appending calls f with an appender, and returns when all that f has added is confirmed or has failed.
func (l *log) appending(ctx context.Context, f func(*appender) error) (err error) {
	a := &appender{log: l, sent: make(sentHook, 1)}
	a.cl, err = kgo.NewClient(append(slices.Clone(l.s.o.Destination),
		kgo.RequiredAcks(kgo.LeaderAck()), kgo.DisableIdempotentWrite(), kgo.WithHooks(a.sent))...)
	if err != nil {
		return err
	}
	defer a.cl.Close()
	err = f(a)
	if err == nil && a.held != nil {
		return a.confirm(ctx)
	}
	for len(a.answers) > 0 { // the next try must find the log at rest
		_ = a.await(0)
	}
	return err
}

// add takes a batch that must land at physical offset at. It keeps b.
func (a *appender) add(ctx context.Context, b protocol.Batch, at int64) (err error) {
	a.bytes += len(a.held)
	switch {
	case a.held == nil:
	case a.bytes >= unconfirmed:
		err = a.confirm(ctx)
	default:
		err = a.send(ctx)
	}
	a.held = b
	a.heldAt = at
	return err
}

func (a *appender) send(ctx context.Context) error {
	if err := errors.Join(a.await(ahead-1), a.s.inCharge(ctx, a.Topic)); err != nil {
		return err
	}
	answer := make(chan error, 1)
	leader := a.cl.Broker(int(a.leader.Leader))
	b := a.held
	at := a.heldAt
	a.answers = append(a.answers, answer)
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		answer <- a.produce(ctx, leader, b, at)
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

// await takes the answers that have come, and waits until at most so many are left. It returns the first failure.
func (a *appender) await(left int) error {
	// Each request in flight has a channel in a.answers. The loop waits for the oldest response while more than left are outstanding.
	// After that it takes only responses that are in their channels already, so that a failure shows early.
	for len(a.answers) > left || (len(a.answers) > 0 && len(a.answers[0]) > 0) {
		err := <-a.answers[0]
		a.answers = a.answers[1:]
		if err != nil {
			return err
		}
	}
	return nil
}

// confirm sends the held batch after all others, and waits for the replicas.
func (a *appender) confirm(ctx context.Context) (err error) {
	for len(a.answers) > 0 {
		failed := a.await(0)
		if err == nil {
			err = failed
		}
	}
	err = errors.Join(err, a.s.inCharge(ctx, a.Topic))
	if err != nil {
		return err
	}
	a.bytes = 0
	return a.produce(ctx, a.broker(), a.held, a.heldAt)
}

// produce sends one batch, with the acks of the leader's client.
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
		return kconn.ErrNonsense
	}
	answer := resp.Topics[0].Partitions[0]
	switch err := kerr.ErrorForCode(answer.ErrorCode); {
	case kerr.IsRetriable(err):
		return fmt.Errorf("%w: write to %s: %w", errDisturbed, a, err)
	case err != nil:
		return fmt.Errorf("write %d bytes to %s: %w", len(b), a, err)
	case answer.BaseOffset != at:
		return fmt.Errorf("%w: somebody writes to %s at the brokers, and has to stop for a rewrite", errDisturbed, a)
	}
	return nil
}
