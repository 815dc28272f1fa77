package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/IBM/sarama"
	"github.com/twmb/franz-go/pkg/kgo"
)

// This file has the roles "burst" and "member" of franz-go and sarama. ../../steady_crowd.go explains their events.

// crowdLibrary is a library that can play these roles.
type crowdLibrary interface {
	burstProducer() (burstProducer, error)
	member(ctx context.Context) error
}

// burstProducer holds the calls in which the libraries' asynchronous producers differ.
type burstProducer struct {
	send                 func(partition int32, value string, done func(offset int64, err error))
	begin, commit, abort func() error
}

func (c *client) inCrowd() bool { return c.role == "burst" || c.role == "member" }

func (c *client) report(words ...any) { c.say(append([]any{time.Now().UnixMilli()}, words...)...) }

func (c *client) playInCrowd(ctx context.Context, lib crowdLibrary) {
	var err error
	if c.role == "member" {
		err = lib.member(ctx)
	} else {
		err = (&burster{client: c, ticks: time.Tick(c.tick)}).run(ctx, lib)
	}
	if err != nil {
		c.report("DEAD", err)
	}
}

// burster is a client in the role "burst".
type burster struct {
	*client
	producer   burstProducer
	ticks      <-chan time.Time
	aborts     int
	unanswered sync.WaitGroup
}

func (b *burster) run(ctx context.Context, lib crowdLibrary) (err error) {
	b.producer, err = lib.burstProducer()
	if err != nil {
		return err
	}
	for ; ctx.Err() == nil; <-b.ticks {
		switch {
		case b.closed.Load():
			b.unanswered.Wait()
			b.report("IDLE", b.next)
			for b.closed.Load() && ctx.Err() == nil {
				<-b.ticks
			}
		case b.option == "transaction":
			if err := b.commitTwoBursts(); err != nil {
				return err
			}
			b.next += 2 * b.burst
		default:
			b.sendBurst(b.next, time.Now(), func(_ int, ack string, err error) {
				if err != nil {
					b.report("ERR", err)
				} else {
					b.report(ack)
				}
			})
			b.next += b.burst
		}
	}
	return nil
}

func (b *burster) sendBurst(first int, sent time.Time, answer func(n int, ack string, err error)) {
	partition := int32(first / b.burst % b.partitions)
	b.unanswered.Add(b.burst)
	for n := first; n < first+b.burst; n++ {
		value := fmt.Sprintf("%s %d %d", b.name, n, b.aborts)
		b.producer.send(partition, value, func(offset int64, err error) {
			answer(n, fmt.Sprintln("ACK", value, partition, offset, sent.UnixMilli()), err)
			b.unanswered.Done()
		})
	}
}

func (b *burster) commitTwoBursts() error {
	for sent := time.Now(); ; b.aborts++ {
		if err := b.producer.begin(); err != nil {
			return err
		}
		acks, errs := make([]string, 2*b.burst), make([]error, 2*b.burst)
		keep := func(n int, ack string, err error) { acks[n-b.next], errs[n-b.next] = ack, err }
		b.sendBurst(b.next, sent, keep)
		<-b.ticks
		b.sendBurst(b.next+b.burst, sent, keep)
		b.unanswered.Wait()
		err := cmp.Or(errs...)
		if err == nil {
			err = b.producer.commit()
		}
		if err == nil {
			for _, ack := range acks {
				b.report(ack)
			}
			return nil
		}
		b.report("ABORT", err)
		if err := b.producer.abort(); err != nil {
			return err
		}
	}
}

func (f franz) crowdClient(opts ...kgo.Opt) (*kgo.Client, error) {
	logger := kgo.BasicLogger(os.Stderr, kgo.LogLevelInfo, func() string { return time.Now().Format("15:04:05.000 ") + f.name + " " })
	if f.patient {
		opts = append(opts, kgo.Dialer(dialPatiently), kgo.MetadataMinAge(200*time.Millisecond),
			kgo.RetryTimeout(5*time.Minute), kgo.RequestRetries(1000))
	}
	return kgo.NewClient(f.options(append(opts, kgo.WithLogger(logger))...)...)
}

// dialPatiently waits for a closed port. franz-go would give up a commit whose answer was lost, and never learn its outcome.
func dialPatiently(ctx context.Context, network, addr string) (net.Conn, error) {
	for {
		c, err := new(net.Dialer).DialContext(ctx, network, addr)
		if err == nil || ctx.Err() != nil {
			return c, err
		}
		time.Sleep(50 * time.Millisecond)
	}
}

func (f franz) burstProducer() (burstProducer, error) {
	opts := []kgo.Opt{kgo.RecordPartitioner(kgo.ManualPartitioner())}
	switch f.option {
	case "not-idempotent":
		opts = append(opts, kgo.DisableIdempotentWrite())
	case "transaction":
		opts = append(opts, kgo.TransactionalID(f.transactionalID))
	}
	cl, err := f.crowdClient(opts...)
	if err != nil {
		return burstProducer{}, err
	}
	return burstProducer{
		send: func(partition int32, value string, done func(int64, error)) {
			r := &kgo.Record{Partition: partition, Value: []byte(value)}
			cl.Produce(context.Background(), r, func(r *kgo.Record, err error) { done(r.Offset, err) })
		},
		begin:  cl.BeginTransaction,
		commit: func() error { return cl.EndTransaction(context.Background(), kgo.TryCommit) },
		abort:  func() error { return cl.EndTransaction(context.Background(), kgo.TryAbort) },
	}, nil
}

func (f franz) member(ctx context.Context) error {
	opts := []kgo.Opt{kgo.ConsumerGroup(f.group), kgo.ConsumeTopics(f.topic), kgo.FetchIsolationLevel(kgo.ReadCommitted())}
	if strings.HasPrefix(f.option, "kip848-") {
		opts = append(opts, serverSideBalancer())
	} else {
		// franz-go doubles this pause with each lost membership, up to 5 s, until an ordinary rebalance resets it
		// (consecutiveErrors in kgo/consumer_group.go). With its first value, the hundredth move is like the first.
		opts = append(opts, kgo.RetryBackoffFn(func(int) time.Duration { return 250 * time.Millisecond }))
	}
	if strings.HasSuffix(f.option, "static") {
		opts = append(opts, kgo.InstanceID(f.name))
	}
	if f.patient {
		opts = append(opts, kgo.AutoCommitInterval(500*time.Millisecond))
	}
	cl, err := f.crowdClient(opts...)
	if err != nil {
		return err
	}
	defer cl.Close()
	for ctx.Err() == nil {
		got := cl.PollFetches(ctx)
		got.EachRecord(func(r *kgo.Record) { f.report("GOT", string(r.Value), r.Partition, r.Offset) })
		got.EachError(func(_ string, _ int32, err error) {
			if _, rejoins := errors.AsType[*kgo.ErrGroupSession](err); rejoins {
				f.report("REJOIN", err)
			} else if ctx.Err() == nil {
				f.report("ERR", err)
			}
		})
	}
	return nil
}

func (s *saramaClient) burstProducer() (burstProducer, error) {
	p, err := s.asyncProducer()
	if err != nil {
		return burstProducer{}, err
	}
	send := func(partition int32, value string, done func(int64, error)) {
		m := s.message(value)
		m.Partition = partition
		m.Offset = -1 // the response to a duplicate may leave it unset
		m.Metadata = done
		p.Input() <- m
	}
	return burstProducer{send: send, begin: p.BeginTxn, commit: p.CommitTxn, abort: p.AbortTxn}, nil
}

func (s *saramaClient) member(ctx context.Context) error {
	c := s.login.sarama()
	c.ClientID = s.name
	c.Consumer.Offsets.Initial = sarama.OffsetOldest
	c.Consumer.IsolationLevel = sarama.ReadCommitted
	if strings.HasSuffix(s.option, "static") {
		c.Consumer.Group.InstanceId = s.name
	}
	group, err := sarama.NewConsumerGroup(strings.Split(s.bootstrap, ","), s.group, c)
	if err != nil {
		return err
	}
	for ticks := time.Tick(s.tick); ctx.Err() == nil; <-ticks {
		if err := group.Consume(ctx, []string{s.topic}, memberHandler{s}); err != nil && ctx.Err() == nil {
			s.report("ERR", err)
		}
	}
	return group.Close()
}

type memberHandler struct{ *saramaClient }

func (h memberHandler) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for m := range claim.Messages() {
		h.report("GOT", string(m.Value), m.Partition, m.Offset)
		session.MarkMessage(m, "")
	}
	return nil
}
