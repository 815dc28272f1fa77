package demo

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
)

// The producer writes one record every millisecond, in bunches.
const bunch = 5

// logs holds the records of each partition, in the order of their offsets.
type logs [partitions][]*kgo.Record

// receipt is what a broker has told the producer about the record with a number.
type receipt struct {
	number    int
	partition int32
	offset    int64
}

// clients are an ordinary producer and consumer that know only the front, and are never restarted.
type clients struct {
	producer, consumer       *kgo.Client
	stopWriting, stopReading context.CancelFunc
	writing, reading         sync.WaitGroup

	mu       sync.Mutex
	receipts []receipt
	refused  error
	waited   time.Duration // the longest that a record has waited for its receipt
	view     logs          // what the consumer believes the partitions to hold
	readings map[int]int   // by number
	again    int           // records that it has read more than once
}

// at returns the way to an address.
func at(address string) []kgo.Opt { return []kgo.Opt{kgo.SeedBrokers(address)} }

func dial(way []kgo.Opt, opts ...kgo.Opt) (*kgo.Client, error) {
	return kgo.NewClient(append(slices.Concat(way, opts), kgo.MetadataMinAge(100*time.Millisecond), kgo.FetchMaxWait(250*time.Millisecond),
		kgo.RetryBackoffFn(func(int) time.Duration { return 100 * time.Millisecond }))...)
}

func newClients(front string) (_ *clients, err error) {
	c := &clients{readings: map[int]int{}}
	c.producer, err = dial(at(front), kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.MaxBufferedRecords(1<<20))
	if err != nil {
		return nil, err
	}
	c.consumer, err = dial(at(front), kgo.ConsumerGroup("shop"), kgo.ConsumeTopics(topic), kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.AutoCommitInterval(100*time.Millisecond), kgo.HeartbeatInterval(300*time.Millisecond))
	if err != nil {
		c.producer.Close()
		return nil, err
	}
	writing, stopWriting := context.WithCancel(context.Background())
	reading, stopReading := context.WithCancel(context.Background())
	c.stopWriting = stopWriting
	c.stopReading = stopReading
	c.writing.Go(func() { c.write(writing) })
	c.reading.Go(func() {
		for reading.Err() == nil {
			c.take(c.consumer.PollFetches(reading).Records())
		}
	})
	return c, nil
}

func (c *clients) write(ctx context.Context) {
	for n := 0; n%bunch != 0 || backoff.Sleep(ctx, bunch*time.Millisecond); n++ {
		sent := time.Now()
		c.producer.Produce(context.WithoutCancel(ctx), &kgo.Record{
			Topic:     topic,
			Partition: int32(n % partitions),
			Key:       fmt.Append(nil, "customer-", n%99),
			Value:     fmt.Appendf(nil, `{"order":%d}`, n),
			Headers:   []kgo.RecordHeader{{Key: numberHeader, Value: strconv.AppendInt(nil, int64(n), 10)}},
		}, func(r *kgo.Record, err error) {
			c.mu.Lock()
			defer c.mu.Unlock()
			c.refused = cmp.Or(c.refused, err)
			if err == nil {
				c.receipts = append(c.receipts, receipt{n, r.Partition, r.Offset})
				c.waited = max(c.waited, time.Since(sent))
			}
		})
	}
}

// take lets a record replace what the consumer has read from its offset on.
func (c *clients) take(records []*kgo.Record) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, r := range records {
		if r.Partition >= partitions { // a visitor has added it
			continue
		}
		c.view[r.Partition] = append(below(c.view[r.Partition], r.Offset), r)
		if n, ours := number(r); ours {
			c.readings[n]++
			if c.readings[n] == 2 {
				c.again++
			}
		}
	}
}

func below(records []*kgo.Record, offset int64) []*kgo.Record {
	i, _ := slices.BinarySearchFunc(records, offset, func(r *kgo.Record, offset int64) int { return cmp.Compare(r.Offset, offset) })
	return records[:i]
}

// seen returns a copy of the consumer's view of a partition.
func (c *clients) seen(partition int) []*kgo.Record {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.view[partition])
}

// longestWait returns the producer's longest wait since the last call.
func (c *clients) longestWait() (d time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	d = c.waited
	c.waited = 0
	return d
}

// finish ends the writing, and waits for the last receipts.
func (c *clients) finish(ctx context.Context) error {
	c.stopWriting()
	c.writing.Wait()
	return c.producer.Flush(ctx)
}

func (c *clients) close() {
	c.stopWriting()
	c.stopReading()
	c.writing.Wait()
	c.reading.Wait()
	c.producer.Close()
	c.consumer.Close()
}
