package main

import (
	"context"
	"errors"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

type franz struct{ *client }

func (f franz) options(more ...kgo.Opt) []kgo.Opt {
	if f.role != "repeat" {
		more = append(more, kgo.ClientID(f.name))
	}
	return append(more, kgo.SeedBrokers(strings.Split(f.bootstrap, ",")...), kgo.DefaultProduceTopic(f.topic),
		kgo.SASL(f.login.franz()...), kgo.DialTLSConfig(f.login.tls))
}

func (f franz) produce(ctx context.Context) error {
	options := f.options()
	if f.topic == f.input { // a batch that has grown during a pause would get snappy, which kafkajs can't read
		options = append(options, kgo.ProducerBatchCompression(kgo.NoCompression()))
	}
	cl, err := kgo.NewClient(options...)
	if err != nil {
		return err
	}
	for ; ctx.Err() == nil; time.Sleep(time.Second) {
		f.gate("send")
		n := f.number()
		if f.option != "deadline" {
			cl.Produce(context.WithoutCancel(ctx), kgo.StringRecord(n), func(_ *kgo.Record, err error) { f.told(err, n) })
			continue
		}
		limit, cancel := context.WithTimeout(context.WithoutCancel(ctx), 4*time.Second)
		f.told(cl.ProduceSync(limit, kgo.StringRecord(n)).FirstErr(), n)
		cancel()
	}
	return nil
}

func (f franz) transact(ctx context.Context) error {
	cl, err := kgo.NewClient(f.options(kgo.TransactionalID(f.transactionalID))...)
	if err != nil {
		return err
	}
	defer cl.Close()
	for work := context.WithoutCancel(ctx); ctx.Err() == nil; time.Sleep(2 * time.Second) {
		n := f.number()
		err = cl.BeginTransaction()
		if err != nil {
			f.told(err, n)
			f.say("REPLACED", err)
			return nil
		}
		f.gate("send")
		err = cl.ProduceSync(work, kgo.StringRecord(n)).FirstErr()
		if err == nil {
			f.gate("commit")
			err = cl.EndTransaction(work, kgo.TryCommit)
		}
		f.told(err, n)
		if err == nil {
			continue
		}
		err = cl.EndTransaction(work, kgo.TryAbort)
		if err != nil {
			f.say("REPLACED", err)
			return nil
		}
	}
	return nil
}

func (f franz) repeat(ctx context.Context) error {
	cl, err := kgo.NewClient(f.options(kgo.TransactionalID(f.transactionalID), kgo.RecordPartitioner(kgo.ManualPartitioner()))...)
	if err != nil {
		return err
	}
	defer cl.Close()
	for work := context.WithoutCancel(ctx); ctx.Err() == nil; {
		time.Sleep(f.tick)
		f.gate("begin")
		n := strconv.Itoa(f.next)
		var records []*kgo.Record
		for _, partition := range f.twoPartitions() {
			records = append(records, &kgo.Record{Partition: partition, Value: []byte(n)})
		}
		err = cl.BeginTransaction()
		if err == nil {
			err = cl.ProduceSync(work, records...).FirstErr()
		}
		if err == nil {
			time.Sleep(f.tick)
			err = cl.EndTransaction(work, kgo.TryCommit)
		}
		f.told(err, n)
		if err == nil {
			f.next++
			continue
		}
		err = cl.EndTransaction(work, kgo.TryAbort)
		if err != nil {
			f.say("REPLACED", err)
			return nil
		}
	}
	return nil
}

func (f franz) poll(ctx context.Context, poll func(context.Context) kgo.Fetches) (numbers []string) {
	fetches := poll(ctx)
	if err := fetches.Err(); err != nil && ctx.Err() == nil {
		f.say("ERROR", err)
	}
	fetches.EachRecord(func(r *kgo.Record) { numbers = append(numbers, string(r.Value)) })
	return numbers
}

func (f franz) transform(ctx context.Context) error {
	s, err := kgo.NewGroupTransactSession(f.options(kgo.TransactionalID(f.transactionalID), kgo.ConsumerGroup(f.group),
		kgo.ConsumeTopics(f.input), kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.RequireStableFetchOffsets())...)
	if err != nil {
		return err
	}
	defer s.Close()
	for work := context.WithoutCancel(ctx); ctx.Err() == nil; time.Sleep(2 * time.Second) {
		numbers := f.poll(ctx, s.PollFetches)
		if len(numbers) == 0 {
			continue
		}
		var records []*kgo.Record
		for _, n := range numbers {
			f.say("SENT", n)
			records = append(records, kgo.StringRecord(n))
		}
		var committed bool
		var failed error
		err = s.Begin()
		if err == nil {
			failed = s.ProduceSync(work, records...).FirstErr()
			f.gate("offsets")
			committed, err = s.End(work, failed == nil)
		}
		failed = errors.Join(failed, err)
		if failed == nil && !committed {
			failed = errors.New("the session has aborted the transaction")
		}
		f.told(failed, numbers...)
		if err != nil {
			f.say("REPLACED", err)
			return nil
		}
	}
	return nil
}

func (f franz) read(ctx context.Context) error {
	group := kgo.Opt(kgo.ConsumerGroup(f.group))
	if f.role == "share" {
		group = shareGroup(f.group)
	}
	cl, err := kgo.NewClient(f.options(group, kgo.ConsumeTopics(f.input))...)
	if err != nil {
		return err
	}
	defer cl.Close()
	for ctx.Err() == nil {
		for _, n := range f.poll(ctx, cl.PollFetches) {
			f.say("GOT", n)
		}
	}
	return nil
}

func (f franz) end(ctx context.Context) (int64, error) {
	cl, err := kgo.NewClient(f.options()...)
	if err != nil {
		return 0, err
	}
	defer cl.Close()
	p := kmsg.NewListOffsetsRequestTopicPartition()
	p.Timestamp = -1
	req := kmsg.NewPtrListOffsetsRequest()
	req.Topics = []kmsg.ListOffsetsRequestTopic{{Topic: f.input, Partitions: []kmsg.ListOffsetsRequestTopicPartition{p}}}
	resp, err := req.RequestWith(ctx, cl)
	if err != nil {
		return 0, err
	}
	got := resp.Topics[0].Partitions[0]
	return got.Offset, kerr.ErrorForCode(got.ErrorCode)
}
