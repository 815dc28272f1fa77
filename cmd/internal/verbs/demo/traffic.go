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

// burstSize is the number of records that the producer writes at once. On average, it writes one record every millisecond.
const burstSize = 5

// topicRecords holds the records that were read from the demo's topic, for each partition in the order of their offsets. The demo compares
// such sets to find lost or changed records.
type topicRecords [partitions][]*kgo.Record

// produceAck is a broker's acknowledgement of one of the demo producer's numbered records, with the partition and offset that the record
// got. The demo later checks that the record is still at that offset.
type produceAck struct {
	number    int
	partition int32
	offset    int64
}

// clients holds the demo's producer and consumer, and keeps track of what they have written and read. They are ordinary Kafka clients that
// are configured only with the front's address, and are never restarted.
type clients struct {
	producer, consumer       *kgo.Client
	stopWriting, stopReading context.CancelFunc
	writing, reading         sync.WaitGroup

	mu         sync.Mutex
	acks       []produceAck
	produceErr error
	maxAckWait time.Duration // the longest time that a record has waited for its acknowledgement
	consumed   topicRecords  // the partitions' contents, according to what the consumer has read
	readCounts map[int]int   // how often the consumer has read each record, by the record's number
	readTwice  int           // how many records the consumer has read more than once
}

// seedOpts returns the options of a client with the given bootstrap address.
func seedOpts(address string) []kgo.Opt { return []kgo.Opt{kgo.SeedBrokers(address)} }

func dial(clusterOpts []kgo.Opt, opts ...kgo.Opt) (*kgo.Client, error) {
	return kgo.NewClient(append(slices.Concat(clusterOpts, opts),
		kgo.MetadataMinAge(100*time.Millisecond), kgo.FetchMaxWait(250*time.Millisecond),
		kgo.RetryBackoffFn(func(int) time.Duration { return 100 * time.Millisecond }))...)
}

func newClients(front string) (_ *clients, err error) {
	c := &clients{readCounts: map[int]int{}}
	c.producer, err = dial(seedOpts(front), kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.MaxBufferedRecords(1<<20))
	if err != nil {
		return nil, err
	}
	c.consumer, err = dial(seedOpts(front), kgo.ConsumerGroup("shop"),
		kgo.ConsumeTopics(topic), kgo.FetchIsolationLevel(kgo.ReadCommitted()),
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
			c.addConsumed(c.consumer.PollFetches(reading).Records())
		}
	})
	return c, nil
}

func (c *clients) write(ctx context.Context) {
	for n := 0; n%burstSize != 0 || backoff.Sleep(ctx, burstSize*time.Millisecond); n++ {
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
			c.produceErr = cmp.Or(c.produceErr, err)
			if err == nil {
				c.acks = append(c.acks, produceAck{n, r.Partition, r.Offset})
				c.maxAckWait = max(c.maxAckWait, time.Since(sent))
			}
		})
	}
}

// addConsumed stores records that the consumer has read. Each record replaces all stored records of its partition at the same or a higher
// offset.
func (c *clients) addConsumed(records []*kgo.Record) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, r := range records {
		if r.Partition >= partitions { // somebody has added partitions to the demo's topic
			continue
		}
		c.consumed[r.Partition] = append(below(c.consumed[r.Partition], r.Offset), r)
		if n, ours := recordNumber(r); ours {
			c.readCounts[n]++
			if c.readCounts[n] == 2 {
				c.readTwice++
			}
		}
	}
}

func below(records []*kgo.Record, offset int64) []*kgo.Record {
	i, _ := slices.BinarySearchFunc(records, offset, func(r *kgo.Record, offset int64) int { return cmp.Compare(r.Offset, offset) })
	return records[:i]
}

// consumedRecords returns a copy of the list of records that the consumer has read from a partition.
func (c *clients) consumedRecords(partition int) []*kgo.Record {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.consumed[partition])
}

// takeMaxAckWait returns the producer's longest wait for an acknowledgement since the last call.
func (c *clients) takeMaxAckWait() (d time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	d = c.maxAckWait
	c.maxAckWait = 0
	return d
}

// finish stops the producer from writing, and waits for the outstanding acknowledgements.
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
