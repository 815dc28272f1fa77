package twin

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
)

// producer is the identity under which a test client writes: the producer id and epoch from InitProducerId, and the transactional id if
// there is one.
type producer struct {
	id          int64
	epoch       int16
	transaction *string
}

func nonIdempotent() *producer { return &producer{id: -1, epoch: -1} }

// batchSpec describes a batch of generated records that the test writes to one partition, and the offset that the batch must get. The
// records' keys are unique, so compaction would remove none of them.
type batchSpec struct {
	topic     string
	partition int32
	label     string
	n         int
	time      int64  // the first record's timestamp, in milliseconds
	offset    int64  // the offset that the first record must get, or -1 for any
	writer    string // the transactional id for a transaction; by default, each batch has its own
}

func (r batchSpec) value(i int) string { return fmt.Sprintf("%s.%d", r.label, i) }

func (r batchSpec) batch(p *producer, sequence int32) []byte {
	b := kmsg.RecordBatch{
		PartitionLeaderEpoch: -1,
		FirstTimestamp:       r.time, MaxTimestamp: r.time + int64(r.n-1), ProducerID: p.id, ProducerEpoch: p.epoch, FirstSequence: sequence,
	}
	if p.transaction != nil {
		b.Attributes = 0x10
	}
	var records []kmsg.Record
	for i := range r.n {
		records = append(records, kmsg.Record{
			TimestampDelta64: int64(i), Key: []byte("key " + r.value(i)), Value: []byte(r.value(i)),
			Headers: []kmsg.Header{{Key: "from", Value: []byte(r.label)}},
		})
	}
	return world.EncodeBatch(&b, records...)
}

func (r batchSpec) request(id [16]byte, p *producer, batch []byte) *kmsg.ProduceRequest {
	return &kmsg.ProduceRequest{
		TransactionID: p.transaction, Acks: -1,
		TimeoutMillis: brokerTimeoutMillis, Topics: []kmsg.ProduceRequestTopic{
			{Topic: r.topic, TopicID: id, Partitions: []kmsg.ProduceRequestTopicPartition{{Partition: r.partition, Records: batch}}},
		},
	}
}

// wrongNumberError is the error for a successful Kafka response that contains an unexpected number, such as a wrong base offset.
type wrongNumberError struct {
	what      string
	got, want int64
}

func (w wrongNumberError) Error() string {
	return fmt.Sprintf("the %s is %d instead of %d", w.what, w.got, w.want)
}

func expect(what string, got, want int64) error {
	if want >= 0 && got != want {
		return wrongNumberError{what, got, want}
	}
	return nil
}

func (c *client) produce(ctx context.Context, r batchSpec, id [16]byte, p *producer, sequence int32, version int16) error {
	resp, err := request(ctx, c, r.request(id, p, r.batch(p, sequence)), version, func(r *kmsg.ProduceResponse) []int16 {
		return []int16{r.Topics[0].Partitions[0].ErrorCode}
	})
	if err != nil {
		return err
	}
	result := resp.Topics[0].Partitions[0]
	if c.appended == nil {
		c.appended = map[string]int64{}
	}
	for i := range r.n {
		c.appended[r.value(i)] = result.LogAppendTime
	}
	return expect("offset", result.BaseOffset, r.offset)
}

func (c *client) newProducer(ctx context.Context, transaction *string) (*producer, error) {
	req := kmsg.NewPtrInitProducerIDRequest()
	req.TransactionalID, req.TransactionTimeoutMillis = transaction, 600_000
	resp, err := request(ctx, c, req, 4, func(r *kmsg.InitProducerIDResponse) []int16 { return []int16{r.ErrorCode} })
	if err != nil {
		return nil, err
	}
	return &producer{resp.ProducerID, resp.ProducerEpoch, transaction}, nil
}

// write returns an action that writes a batch with the client's idempotent producer.
func write(r batchSpec) action {
	return func(ctx context.Context, c *client) error {
		t, err := c.topic(ctx, r.topic, r.partition)
		if err != nil {
			return err
		}
		if c.producer == nil {
			c.producer, err = c.newProducer(ctx, nil)
			if err != nil {
				return err
			}
			c.sequences = map[partitionID]int32{}
		}
		at := partitionID{t.TopicID, r.partition}
		if err := c.produce(ctx, r, t.TopicID, c.producer, c.sequences[at], 13); err != nil {
			return err
		}
		c.sequences[at] += int32(r.n)
		return nil
	}
}

// transact returns an action that writes a batch in a transaction of a new producer, commits or aborts, and waits for the transaction
// marker.
func transact(r batchSpec, commit bool) action {
	return func(ctx context.Context, c *client) error {
		t, err := c.topic(ctx, r.topic, r.partition)
		if err != nil {
			return err
		}
		name := cmp.Or(r.writer, "writer of "+r.label)
		if err := c.awaitCoordinator(ctx, 1, name); err != nil {
			return err
		}
		p, err := c.newProducer(ctx, &name)
		if err != nil {
			return err
		}
		add := &kmsg.AddPartitionsToTxnRequest{
			TransactionalID: name, ProducerID: p.id,
			ProducerEpoch: p.epoch, Topics: []kmsg.AddPartitionsToTxnRequestTopic{
				{Topic: r.topic, Partitions: []int32{r.partition}},
			},
		}
		if _, err := request(ctx, c, add, 3, func(r *kmsg.AddPartitionsToTxnResponse) []int16 { return []int16{r.Topics[0].Partitions[0].ErrorCode} }); err != nil {
			return err
		}
		if err := c.produce(ctx, r, t.TopicID, p, 0, 11); err != nil {
			return err
		}
		end := &kmsg.EndTxnRequest{TransactionalID: name, ProducerID: p.id, ProducerEpoch: p.epoch, Commit: commit}
		if _, err := request(ctx, c, end, 3, func(r *kmsg.EndTxnResponse) []int16 { return []int16{r.ErrorCode} }); err != nil {
			return err
		}
		return poll(ctx, func() error {
			stable, err := c.offsets(ctx, map[string]int{r.topic: len(t.Partitions)}, latest, 1)
			if err != nil {
				return err
			}
			return expect("last stable offset", stable[r.topic][r.partition], r.offset+int64(r.n)+1)
		})
	}
}

// probe returns a Produce request that tests whether a partition accepts writes. The batch has a wrong checksum, so it is never appended.
func probe(topic string, partition int) *kmsg.ProduceRequest {
	r := batchSpec{topic: topic, partition: int32(partition), label: "probe", n: 1}
	batch := r.batch(nonIdempotent(), -1)
	batch[17]++
	return r.request([16]byte{}, nonIdempotent(), batch)
}

// writable reports whether a write would reach the broker now.
func (c *client) writable(ctx context.Context, topic string) bool {
	resp, err := c.sendOnce(ctx, probe(topic, 0), 11)
	return err == nil && resp.(*kmsg.ProduceResponse).Topics[0].Partitions[0].ErrorCode == kerr.CorruptMessage.Code
}

// tryWrite tests whether a partition accepts writes, without appending a record. It returns nil, or the error with which a producer would
// give up.
func (c *client) tryWrite(ctx context.Context, topic string, partition int) error {
	_, err := request(ctx, c, probe(topic, partition), 11, func(r *kmsg.ProduceResponse) []int16 {
		return slices.DeleteFunc([]int16{r.Topics[0].Partitions[0].ErrorCode}, func(code int16) bool {
			return code == kerr.CorruptMessage.Code
		})
	})
	return err
}
