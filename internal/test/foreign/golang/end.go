package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/IBM/sarama"
	kafka "github.com/segmentio/kafka-go"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

func (r *run) end() error {
	for _, t := range r.mirrored {
		for level := range 2 {
			ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
			position, told, err := r.c.toEnd(ctx, t, level)
			cancel()
			if err != nil {
				return fmt.Errorf("%s, at %d of %d: %w", t.name, position, told, err)
			}
			line(map[string]any{"client": r.name, "case": "end", "topic": t.name, "session": level, "o": position, "told": told})
		}
	}
	return nil
}

// toEnd keeps the markers, which is how franz-go's users find an end.
func (f franz) toEnd(ctx context.Context, t topic, level int) (position, told int64, _ error) {
	isolation := []kgo.IsolationLevel{kgo.ReadUncommitted(), kgo.ReadCommitted()}[level]
	cl, err := f.client(kgo.ConsumeTopics(t.name), kgo.KeepControlRecords(),
		kgo.FetchIsolationLevel(isolation), kgo.FetchMaxWait(200*time.Millisecond))
	if err != nil {
		return 0, 0, err
	}
	defer cl.Close()
	list := kadm.NewClient(cl).ListEndOffsets
	if level == 1 {
		list = kadm.NewClient(cl).ListCommittedOffsets
	}
	ends, err := list(ctx, t.name)
	for told, err = ends[t.name][0].Offset, errors.Join(err, ends.Error()); err == nil && position < told; {
		fetches := cl.PollFetches(ctx)
		fetches.EachRecord(func(r *kgo.Record) { position = r.Offset + 1 })
		err = fetches.Err()
	}
	return position, told, err
}

// toEnd can't ask sarama for a position. It reads the committed records, stays for some more answers, and returns the high
// watermark that came with the last of them.
func (s saramaClient) toEnd(ctx context.Context, t topic, level int) (position, told int64, _ error) {
	conf := s.config()
	conf.Consumer.IsolationLevel = sarama.IsolationLevel(level)
	cl, err := sarama.NewClient(bootstrap, conf)
	if err != nil {
		return 0, 0, err
	}
	defer cl.Close()
	told, err = cl.GetOffset(t.name, 0, sarama.OffsetNewest)
	if err != nil {
		return 0, 0, err
	}
	c, err := sarama.NewConsumerFromClient(cl)
	if err != nil {
		return 0, told, err
	}
	p, err := c.ConsumePartition(t.name, 0, sarama.OffsetOldest)
	if err != nil {
		return 0, told, err
	}
	defer p.Close()
	var quiet <-chan time.Time
	for n := 0; ; {
		select {
		case m := <-p.Messages():
			n++
			if n == t.count {
				quiet = time.After(time.Second)
			} else if n > t.count && level == 1 {
				return m.Offset, told, errors.New("a record too many")
			}
		case err := <-p.Errors():
			return 0, told, err
		case <-ctx.Done():
			return 0, told, ctx.Err()
		case <-quiet:
			return p.HighWaterMarkOffset(), told, nil
		}
	}
}

// toEnd gets the markers as messages, because kafka-go knows no transactions.
func (segmentio) toEnd(ctx context.Context, t topic, level int) (position, told int64, err error) {
	r := kafka.NewReader(kafka.ReaderConfig{
		Brokers:        bootstrap,
		Topic:          t.name,
		IsolationLevel: kafka.IsolationLevel(level),
		MaxWait:        time.Second,
	})
	defer r.Close()
	for told, err = r.ReadLag(ctx); err == nil && position < told; position = r.Offset() {
		var m kafka.Message
		m, err = r.ReadMessage(ctx)
		if err == nil && m.Offset < position {
			return position, told, fmt.Errorf("offset %d comes again", m.Offset)
		}
	}
	return position, told, err
}
