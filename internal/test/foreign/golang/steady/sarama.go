package main

import (
	"context"
	"strconv"
	"strings"
	"time"

	"github.com/IBM/sarama"
)

type saramaClient struct {
	*client
	producer sarama.SyncProducer // of transactions, or of a pipeline
	handle   func(sarama.ConsumerGroupSession, []*sarama.ConsumerMessage) bool
	leave    context.CancelFunc
}

func (s *saramaClient) config() *sarama.Config {
	c := s.login.sarama()
	if s.role != "repeat" {
		c.ClientID = s.name
	}
	if s.role == "repeat" || s.role == "burst" {
		c.Producer.Partitioner = sarama.NewManualPartitioner
	}
	c.Producer.Return.Successes = true
	c.Consumer.Return.Errors = true
	c.Consumer.Offsets.Initial = sarama.OffsetOldest
	transactional := s.role == "transact" || s.role == "transform" || s.role == "repeat" || s.option == "transaction"
	if s.option == "all" {
		c.Producer.RequiredAcks = sarama.WaitForAll
	}
	if s.option == "idempotent" || transactional {
		// sarama insists on these
		c.Producer.Idempotent = true
		c.Producer.RequiredAcks = sarama.WaitForAll
		c.Net.MaxOpenRequests = 1
	}
	if transactional {
		c.Producer.Transaction.ID = s.transactionalID
		c.Consumer.IsolationLevel = sarama.ReadCommitted
		c.Consumer.Offsets.AutoCommit.Enable = false
	}
	return c
}

func (s *saramaClient) message(n string) *sarama.ProducerMessage {
	return &sarama.ProducerMessage{Topic: s.topic, Value: sarama.StringEncoder(n)}
}

// asyncProducer returns a producer that passes each response to the function in the message's Metadata.
func (s *saramaClient) asyncProducer() (sarama.AsyncProducer, error) {
	p, err := sarama.NewAsyncProducer(strings.Split(s.bootstrap, ","), s.config())
	if err != nil {
		return nil, err
	}
	go func() { // it ends with the process
		for {
			select {
			case m := <-p.Successes():
				m.Metadata.(func(int64, error))(m.Offset, nil)
			case e := <-p.Errors():
				e.Msg.Metadata.(func(int64, error))(-1, e.Err)
			}
		}
	}()
	return p, nil
}

func (s *saramaClient) produce(ctx context.Context) error {
	p, err := s.asyncProducer()
	if err != nil {
		return err
	}
	for ; ctx.Err() == nil; time.Sleep(time.Second) {
		s.gate("send")
		n := s.number()
		m := s.message(n)
		m.Metadata = func(_ int64, err error) { s.told(err, n) }
		p.Input() <- m
	}
	return nil
}

func (s *saramaClient) connect() error {
	if s.producer != nil {
		return nil
	}
	p, err := sarama.NewSyncProducer([]string{s.bootstrap}, s.config())
	if err == nil {
		s.producer = p
	}
	return err
}

func (s *saramaClient) write(n string) error {
	partitions := []int32{0} // the default partitioner chooses for itself
	if s.role == "repeat" {
		partitions = s.twoPartitions()
	}
	for _, partition := range partitions {
		m := s.message(n)
		m.Partition = partition
		if _, _, err := s.producer.SendMessage(m); err != nil {
			return err
		}
	}
	return nil
}

func (s *saramaClient) transaction(numbers []string, beforeCommit func() error) bool {
	err := s.producer.BeginTxn()
	s.gate("send")
	for _, n := range numbers {
		if err == nil {
			err = s.write(n)
		}
	}
	if err == nil {
		s.gate("offsets")
		err = beforeCommit()
	}
	if err == nil {
		s.gate("commit")
		err = s.producer.CommitTxn()
	}
	s.told(err, numbers...)
	if err == nil {
		return true
	}
	if err := s.producer.AbortTxn(); err != nil {
		s.say("REPLACED", err)
		s.producer = nil
	}
	return false
}

func (s *saramaClient) transact(context.Context) error {
	if err := s.connect(); err != nil {
		return err
	}
	s.transaction([]string{s.number()}, func() error { return nil })
	time.Sleep(2 * time.Second)
	return nil
}

func (s *saramaClient) repeat(context.Context) error {
	time.Sleep(s.tick)
	s.gate("begin")
	if err := s.connect(); err != nil {
		s.say("REPLACED", err)
		return nil
	}
	committed := s.transaction([]string{strconv.Itoa(s.next)}, func() error {
		time.Sleep(s.tick)
		return nil
	})
	if committed {
		s.next++
	}
	return nil
}

func (s *saramaClient) transform(ctx context.Context) error {
	// The producer comes first, so that its predecessor's transaction has ended.
	if err := s.connect(); err != nil {
		return err
	}
	return s.consume(ctx, func(_ sarama.ConsumerGroupSession, batch []*sarama.ConsumerMessage) bool {
		var numbers []string
		for _, m := range batch {
			s.say("SENT", string(m.Value))
			numbers = append(numbers, string(m.Value))
		}
		defer time.Sleep(2 * time.Second)
		// AddMessageToTxn would commit the leader epoch 0, which docs/reference/clients.md warns of.
		offsets := map[string][]*sarama.PartitionOffsetMetadata{s.input: {{Offset: batch[len(batch)-1].Offset + 1, LeaderEpoch: -1}}}
		return s.transaction(numbers, func() error { return s.producer.AddOffsetsToTxn(offsets, s.group) })
	})
}

func (s *saramaClient) read(ctx context.Context) error {
	return s.consume(ctx, func(session sarama.ConsumerGroupSession, batch []*sarama.ConsumerMessage) bool {
		for _, m := range batch {
			s.say("GOT", string(m.Value))
			session.MarkMessage(m, "")
		}
		return true
	})
}

// consume leaves the group when handle returns false.
func (s *saramaClient) consume(ctx context.Context, handle func(sarama.ConsumerGroupSession, []*sarama.ConsumerMessage) bool) error {
	g, err := sarama.NewConsumerGroup([]string{s.bootstrap}, s.group, s.config())
	if err != nil {
		return err
	}
	defer func() { _ = g.Close() }()
	go func() {
		for err := range g.Errors() {
			s.say("ERROR", err)
		}
	}()
	ctx, s.leave = context.WithCancel(ctx)
	defer s.leave()
	for s.handle = handle; ctx.Err() == nil; {
		if err := g.Consume(ctx, []string{s.input}, s); err != nil {
			return err
		}
	}
	return nil
}

func (*saramaClient) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (*saramaClient) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (s *saramaClient) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for m := range claim.Messages() {
		batch := []*sarama.ConsumerMessage{m}
		for len(claim.Messages()) > 0 {
			batch = append(batch, <-claim.Messages())
		}
		if session.Context().Err() != nil {
			break
		}
		if !s.handle(session, batch) {
			s.leave()
			break
		}
	}
	return nil
}

func (s *saramaClient) end(context.Context) (int64, error) {
	cl, err := sarama.NewClient([]string{s.bootstrap}, s.config())
	if err != nil {
		return 0, err
	}
	defer func() { _ = cl.Close() }()
	return cl.GetOffset(s.input, 0, sarama.OffsetNewest)
}
