package main

import (
	"context"
	"errors"
	"time"

	kafka "github.com/segmentio/kafka-go"
)

type segmentio struct{ *client }

func (s segmentio) dialer() *kafka.Dialer {
	d := *kafka.DefaultDialer
	d.ClientID, d.SASLMechanism, d.TLS = s.name, s.login.segmentio(), s.login.tls
	return &d
}

func (s segmentio) produce(ctx context.Context) error {
	w := &kafka.Writer{
		Addr:      kafka.TCP(s.bootstrap),
		Topic:     s.topic,
		Transport: &kafka.Transport{ClientID: s.name, SASL: s.login.segmentio(), TLS: s.login.tls},
	}
	if s.option == "all" {
		w.RequiredAcks = kafka.RequireAll
	}
	for ctx.Err() == nil { // the writer waits a second for a full batch
		s.gate("send")
		n := s.number()
		err := w.WriteMessages(context.WithoutCancel(ctx), kafka.Message{Value: []byte(n)})
		s.told(err, n)
		if err != nil {
			time.Sleep(time.Second)
		}
	}
	return w.Close()
}

func (segmentio) transact(context.Context) error  { return errors.ErrUnsupported }
func (segmentio) repeat(context.Context) error    { return errors.ErrUnsupported }
func (segmentio) transform(context.Context) error { return errors.ErrUnsupported }

func (s segmentio) read(ctx context.Context) error {
	r := kafka.NewReader(kafka.ReaderConfig{Brokers: []string{s.bootstrap}, GroupID: s.group, Topic: s.input, Dialer: s.dialer()})
	for ctx.Err() == nil {
		// ReadMessage would drop a record whose commit fails.
		m, err := r.FetchMessage(ctx)
		if err == nil {
			s.say("GOT", string(m.Value))
			err = r.CommitMessages(ctx, m)
		}
		if err != nil && ctx.Err() == nil {
			s.say("ERROR", err)
		}
	}
	return r.Close()
}

func (s segmentio) end(ctx context.Context) (int64, error) {
	conn, err := s.dialer().DialLeader(ctx, "tcp", s.bootstrap, s.input, 0)
	if err != nil {
		return 0, err
	}
	defer func() { _ = conn.Close() }()
	return conn.ReadLastOffset()
}
