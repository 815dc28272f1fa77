package main

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/IBM/sarama"
	kafka "github.com/segmentio/kafka-go"
	"github.com/twmb/franz-go/pkg/kgo"
)

// This file has the roles "plain" and "pipeline" of each library.

// got takes a record that has been read. A pipeline then calls write.
func (c *client) got(number []byte, write func() error) error {
	c.say("GOT", string(number))
	if c.role != "pipeline" {
		return nil
	}
	c.gate("send")
	return write()
}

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
		for _, r := range fetches.Records() {
			err = f.got(r.Value, func() error { return cl.ProduceSync(ctx, kgo.SliceRecord(r.Value)).FirstErr() })
			if err != nil {
				return err
			}
		}
		err = fetches.Err()
		_, truncated := errors.AsType[*kgo.ErrDataLoss](err)
		if truncated && f.role == "pipeline" { // franz-go's manual says that this is no reason to end
			err = nil
		}
		if err == nil && way == "hand" {
			err = cl.CommitUncommittedOffsets(ctx)
		}
	}
	return err
}

func (s *saramaClient) plain(ctx context.Context) error {
	c := s.login.sarama()
	c.ClientID, c.Consumer.Offsets.AutoCommit.Enable = s.name, s.option == "timer"
	if s.role == "pipeline" {
		err := s.connect()
		if err != nil {
			return err
		}
	}
	group, err := sarama.NewConsumerGroup(strings.Split(s.bootstrap, ","), s.group, c)
	if err != nil {
		return err
	}
	defer func() { _ = group.Close() }() // the error of Consume counts
	for err == nil && ctx.Err() == nil {
		err = group.Consume(ctx, []string{s.input}, plainHandler{s})
	}
	return err
}

type plainHandler struct{ *saramaClient }

func (h plainHandler) Setup(sarama.ConsumerGroupSession) error { h.say("ASSIGNED"); return nil }
func (plainHandler) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (h plainHandler) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for m := range claim.Messages() {
		err := h.got(m.Value, func() error {
			_, _, err := h.producer.SendMessage(h.message(string(m.Value)))
			return err
		})
		if err != nil {
			return err
		}
		if h.option != "never" {
			session.MarkMessage(m, "")
		}
		if h.option == "hand" {
			session.Commit()
		}
	}
	return nil
}

func (s segmentio) plain(ctx context.Context) error {
	c := kafka.ReaderConfig{
		Brokers:     strings.Split(s.bootstrap, ","),
		GroupID:     s.group,
		Topic:       s.input,
		Dialer:      s.dialer(),
		StartOffset: kafka.LastOffset,
	}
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
	// By default, a writer waits a second for a full batch, and asks for no acknowledgement.
	w := &kafka.Writer{
		Addr:         kafka.TCP(c.Brokers...),
		Topic:        s.topic,
		BatchSize:    1,
		RequiredAcks: kafka.RequireAll,
		Transport:    &kafka.Transport{ClientID: s.name},
	}
	defer func() { _ = w.Close() }() // it has nothing left to write
	for {
		m, err := r.FetchMessage(ctx)
		if err != nil {
			return err
		}
		err = s.got(m.Value, func() error { return w.WriteMessages(ctx, kafka.Message{Value: m.Value}) })
		if err != nil {
			return err
		}
		if s.option != "never" {
			if err := r.CommitMessages(ctx, m); err != nil {
				return err
			}
		}
	}
}
