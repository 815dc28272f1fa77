package main

import (
	"context"
	"strings"
	"time"

	"github.com/IBM/sarama"
	kafka "github.com/segmentio/kafka-go"
	"github.com/twmb/franz-go/pkg/kgo"
)

// This file has the role "plain" of each library.

func (f franz) plain(ctx context.Context) error {
	opts := f.options(kgo.ConsumerGroup(f.group), kgo.ConsumeTopics(f.input), kgo.ConsumeResetOffset(kgo.NewOffset().AtEnd()),
		kgo.OnPartitionsAssigned(func(context.Context, *kgo.Client, map[string][]int32) { f.say("ASSIGNED") }))
	way, modern := strings.CutPrefix(f.option, "kip848-")
	if modern {
		// The older franz-go, which is built from this file too, lacks ServerSideBalancer.
		opts = append(opts, kgo.WithContext(context.WithValue(context.Background(), "opt_in_kafka_next_gen_balancer_beta", true))) //nolint:staticcheck // franz-go chose the key
	}
	if way != "timer" {
		opts = append(opts, kgo.DisableAutoCommit())
	}
	cl, err := kgo.NewClient(opts...)
	if err != nil {
		return err
	}
	defer cl.Close()
	for err == nil {
		fetches := cl.PollFetches(ctx)
		fetches.EachRecord(func(r *kgo.Record) { f.say("GOT", string(r.Value)) })
		if err = fetches.Err(); err == nil && way == "hand" {
			err = cl.CommitUncommittedOffsets(ctx)
		}
	}
	return err
}

func (s *saramaClient) plain(ctx context.Context) error {
	c := s.login.sarama()
	c.ClientID, c.Consumer.Offsets.AutoCommit.Enable = s.name, s.option == "timer"
	group, err := sarama.NewConsumerGroup(strings.Split(s.bootstrap, ","), s.group, c)
	if err != nil {
		return err
	}
	defer func() { _ = group.Close() }() // the error of Consume counts
	for err == nil && ctx.Err() == nil {
		err = group.Consume(ctx, []string{s.input}, plainHandler{s.client})
	}
	return err
}

type plainHandler struct{ *client }

func (h plainHandler) Setup(sarama.ConsumerGroupSession) error { h.say("ASSIGNED"); return nil }
func (plainHandler) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (h plainHandler) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for m := range claim.Messages() {
		if h.say("GOT", string(m.Value)); h.option != "never" {
			session.MarkMessage(m, "")
		}
		if h.option == "hand" {
			session.Commit()
		}
	}
	return nil
}

func (s segmentio) plain(ctx context.Context) error {
	c := kafka.ReaderConfig{Brokers: strings.Split(s.bootstrap, ","), GroupID: s.group, Topic: s.input, Dialer: s.dialer(), StartOffset: kafka.LastOffset}
	c.Logger = kafka.LoggerFunc(func(format string, _ ...any) { // a Reader has no callback
		if strings.HasPrefix(format, "subscribed to topics") {
			s.say("ASSIGNED")
		}
	})
	if s.option == "timer" {
		c.CommitInterval = time.Second
	}
	r := kafka.NewReader(c)
	defer func() { _ = r.Close() }() // the error below counts
	for {
		m, err := r.FetchMessage(ctx)
		if err != nil {
			return err
		}
		if s.say("GOT", string(m.Value)); s.option != "never" {
			if err := r.CommitMessages(ctx, m); err != nil {
				return err
			}
		}
	}
}
