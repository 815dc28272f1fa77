package scenario

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/bench/lab"
	"github.com/lockstep-kafka/lockstep/bench/measure"
)

// sourceClient is an application that writes to the source's broker on a fixed schedule, while a peer copies another topic.
type sourceClient struct {
	stop func()

	mu   sync.Mutex
	acks []ack
	err  error
}

// ack says how long after it was due a record was acknowledged.
type ack struct {
	due  time.Time
	wait time.Duration
}

func startSourceClient(ctx context.Context, l *lab.Lab) (*sourceClient, error) {
	const topic, step = "application", time.Millisecond
	if err := lab.Create(ctx, l.Source, topic, 1, nil); err != nil {
		return nil, err
	}
	cl, err := kgo.NewClient(kgo.SeedBrokers(l.Source.Seeds()...), kgo.DefaultProduceTopic(topic), kgo.ProducerLinger(0))
	if err != nil {
		return nil, err
	}
	c := &sourceClient{}
	sending, end := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() {
		value := make([]byte, 100)
		for due := time.Now(); lab.Sleep(sending, time.Until(due)) == nil; due = due.Add(step) {
			a := ack{due: due}
			cl.Produce(sending, &kgo.Record{Value: value}, func(_ *kgo.Record, err error) { c.note(a, err) })
		}
	})
	c.stop = func() {
		end()
		running.Wait()
		cl.Close()
		_ = lab.Delete(ctx, l.Source, topic) // the next turn fails if the topic is still there
	}
	return c, nil
}

func (c *sourceClient) note(a ack, err error) {
	a.wait = time.Since(a.due)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.acks = append(c.acks, a)
	if c.err == nil {
		c.err = err
	}
}

// addWaits adds the waits of the records that were due between two moments to a turn's figures.
func (c *sourceClient) addWaits(v map[string]float64, from, to time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	waits := measure.NewLatency()
	for _, a := range c.acks {
		if a.due.After(from) && a.due.Before(to) {
			waits.Record(a.wait)
		}
	}
	if c.err != nil || waits.Count() == 0 {
		return errors.Join(errors.New("the producer at the source gets no acknowledgements"), c.err)
	}
	v["ack_p50_ms"] = waits.Quantile(0.5)
	v["ack_p99_ms"] = waits.Quantile(0.99)
	return nil
}
