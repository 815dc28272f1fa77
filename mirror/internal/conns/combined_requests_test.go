package conns

import (
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// Every partition has another length. Two have a batch that no shared response holds, and two don't exist.
func TestSharedLookUpsGetTheirOwnResponses(t *testing.T) {
	const n = 40
	topics := []string{"a", "b"}
	c := fakekafka.Start(t, kfake.NumBrokers(1), kfake.SeedTopics(n, topics...))
	cl, err := kgo.NewClient(kgo.SeedBrokers(c.ListenAddrs()...),
		kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerBatchCompression(kgo.NoCompression()))
	require.NoError(t, err)
	var records []*kgo.Record
	for i := range int32(2 * n) {
		for range i + 1 {
			records = append(records, &kgo.Record{Topic: topics[i%2], Partition: i / 2})
		}
		if i/2 == 9 {
			records[len(records)-1].Value = make([]byte, 2*sharedPartitionBytes)
		}
	}
	require.NoError(t, cl.ProduceSync(t.Context(), records...).FirstErr())
	cl.Close()
	var requests atomic.Int32
	c.Control(func(r kmsg.Request) (kmsg.Response, error, bool) {
		if r.Key() != protocol.KeyApiVersions {
			requests.Add(1)
		}
		return nil, nil, false
	})
	pool := NewPool((&kconn.Dialer{RequestTimeout: time.Minute}).Init())
	defer pool.Close()
	pool.combiner.Linger = 100 * time.Millisecond

	for _, byID := range []bool{false, true} {
		requests.Store(0)
		var wg sync.WaitGroup
		for i := range int32(2*n + 2) {
			ctx, at := t.Context(), Target{Topic: topics[i%2], Partition: i / 2}
			if byID {
				at.TopicID = c.TopicInfo(at.Topic).TopicID
			}
			wg.Go(func() {
				var high, end, read int64
				err := pool.Share(ctx, c.ListenAddrs()[0], func(b Broker) (err error) {
					high, err = ListOffset(ctx, b, at.Topic, at.Partition, 0, Latest)
					if err != nil {
						return err
					}
					_, end, err = EndOfEpoch(ctx, b, at.Topic, at.Partition, 0, 0)
					if err != nil {
						return err
					}
					return ReadBatches(ctx, b, at, 0, high, func(b protocol.Batch) error { read += int64(b.NumRecords()); return nil })
				})
				want := int64(i) + 1
				if at.Partition == n {
					assert.ErrorIs(t, err, kerr.UnknownTopicOrPartition)
				} else if assert.NoError(t, err) {
					assert.Equal(t, []int64{want, want, want}, []int64{high, end, read})
				}
			})
		}
		wg.Wait()
		require.Less(t, int(requests.Load()), n, "alone they would need six times as many")
	}
}

func TestHalfABatchIsNoSharedResponse(t *testing.T) {
	parts := []kmsg.FetchResponseTopicPartition{{}, {RecordBatches: []byte{11: 200, 16: 2, 99: 0}}}
	var good []bool
	splitResponse(&kmsg.FetchResponse{
		Topics: []kmsg.FetchResponseTopic{{Partitions: parts}},
	}, func(_ partitionRef, ok bool, _ kmsg.Response) { good = append(good, ok) })
	require.Equal(t, []bool{false, false}, good)
}
