package main

import (
	"context"
	"errors"
	"net"
	"os"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

type franz struct {
	*client
	kafka *kgo.Client
}

func (f *franz) open(opts ...kgo.Opt) (err error) {
	logger := kgo.BasicLogger(os.Stderr, kgo.LogLevelInfo, func() string { return time.Now().Format("15:04:05.000 ") + f.name + " " })
	if os.Getenv("CROWD_PATIENT") == "1" {
		opts = append(opts, kgo.Dialer(dialPatiently), kgo.MetadataMinAge(200*time.Millisecond),
			kgo.RetryTimeout(5*time.Minute), kgo.RequestRetries(1000))
		if f.group != "" {
			opts = append(opts, kgo.AutoCommitInterval(500*time.Millisecond))
		}
	}
	f.kafka, err = kgo.NewClient(append(opts, kgo.SeedBrokers(f.bootstrap...), kgo.ClientID(f.name), kgo.WithLogger(logger))...)
	return err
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

func (f *franz) openProducer() error {
	opts := []kgo.Opt{kgo.RecordPartitioner(kgo.ManualPartitioner())}
	switch f.role {
	case "plain":
		opts = append(opts, kgo.DisableIdempotentWrite())
	case "txn":
		opts = append(opts, kgo.TransactionalID(f.topic+"-"+f.name))
	}
	return f.open(opts...)
}

func (f *franz) send(partition int32, value string, done func(int64, error)) {
	r := &kgo.Record{Topic: f.topic, Partition: partition, Value: []byte(value)}
	f.kafka.Produce(context.Background(), r, func(r *kgo.Record, err error) { done(r.Offset, err) })
}

func (f *franz) begin() error { return f.kafka.BeginTransaction() }

func (f *franz) end(commit bool) error {
	return f.kafka.EndTransaction(context.Background(), kgo.TransactionEndTry(commit))
}

func (f *franz) consume(ctx context.Context) error {
	opts := []kgo.Opt{kgo.ConsumerGroup(f.group), kgo.ConsumeTopics(f.topic), kgo.FetchIsolationLevel(kgo.ReadCommitted())}
	if strings.HasPrefix(f.role, "consumer") {
		opts = append(opts, kgo.ServerSideBalancer())
	} else {
		// franz-go doubles this pause with each lost membership, up to 5 s, until an ordinary rebalance resets it
		// (consecutiveErrors in kgo/consumer_group.go). With its first value, the hundredth move is like the first.
		opts = append(opts, kgo.RetryBackoffFn(func(int) time.Duration { return 250 * time.Millisecond }))
	}
	if strings.HasSuffix(f.role, "-static") {
		opts = append(opts, kgo.InstanceID(f.name))
	}
	if err := f.open(opts...); err != nil {
		return err
	}
	defer f.kafka.Close()
	for ctx.Err() == nil {
		got := f.kafka.PollFetches(ctx)
		got.EachRecord(func(r *kgo.Record) { f.say("GOT", string(r.Value), r.Partition, r.Offset) })
		got.EachError(func(_ string, _ int32, err error) {
			if _, rejoins := errors.AsType[*kgo.ErrGroupSession](err); rejoins {
				f.say("REJOIN", err)
			} else if ctx.Err() == nil {
				f.say("ERR", err)
			}
		})
	}
	return nil
}
