package main

import (
	"context"
	"log"
	"strings"

	"github.com/IBM/sarama"
)

type saramaClient struct {
	*client
	producer sarama.AsyncProducer
}

func logSarama() { sarama.Logger = log.Default() }

func (s *saramaClient) openProducer() (err error) {
	c := sarama.NewConfig()
	c.ClientID = s.name
	c.Producer.Return.Successes = true
	c.Producer.Partitioner = sarama.NewManualPartitioner
	if s.role != "plain" { // sarama insists on the other two settings
		c.Producer.Idempotent = true
		c.Producer.RequiredAcks = sarama.WaitForAll
		c.Net.MaxOpenRequests = 1
	}
	if s.role == "txn" {
		c.Producer.Transaction.ID = s.topic + "-" + s.name
	}
	s.producer, err = sarama.NewAsyncProducer(s.bootstrap, c)
	if err != nil {
		return err
	}
	go s.answer() // it ends with the process
	return nil
}

func (s *saramaClient) answer() {
	for {
		select {
		case m := <-s.producer.Successes():
			m.Metadata.(func(int64, error))(m.Offset, nil)
		case e := <-s.producer.Errors():
			e.Msg.Metadata.(func(int64, error))(-1, e)
		}
	}
}

func (s *saramaClient) send(partition int32, value string, done func(int64, error)) {
	s.producer.Input() <- &sarama.ProducerMessage{
		Topic:     s.topic,
		Partition: partition,
		Offset:    -1,
		Value:     sarama.StringEncoder(value),
		Metadata:  done,
	}
}

func (s *saramaClient) begin() error { return s.producer.BeginTxn() }

func (s *saramaClient) end(commit bool) error {
	if commit {
		return s.producer.CommitTxn()
	}
	return s.producer.AbortTxn()
}

func (s *saramaClient) consume(ctx context.Context) error {
	c := sarama.NewConfig()
	c.ClientID = s.name
	c.Consumer.Offsets.Initial = sarama.OffsetOldest
	c.Consumer.IsolationLevel = sarama.ReadCommitted
	if strings.HasSuffix(s.role, "-static") {
		c.Consumer.Group.InstanceId = s.name
	}
	group, err := sarama.NewConsumerGroup(s.bootstrap, s.group, c)
	if err != nil {
		return err
	}
	for ; ctx.Err() == nil; <-s.ticks {
		if err := group.Consume(ctx, []string{s.topic}, s); err != nil && ctx.Err() == nil {
			s.say("ERR", err)
		}
	}
	return group.Close()
}

func (*saramaClient) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (*saramaClient) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (s *saramaClient) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for m := range claim.Messages() {
		s.say("GOT", string(m.Value), m.Partition, m.Offset)
		session.MarkMessage(m, "")
	}
	return nil
}
