package produce

import (
	"bytes"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/mirror/internal/batchtest"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// BenchmarkEncode: a Produce request of 100 partitions laid out for a vectored
// write.
func BenchmarkEncode(b *testing.B) {
	var list []Append
	batch := protocol.Batch(make([]byte, 16<<10))
	for i := range int32(100) {
		list = append(list, Append{Key: partkey.Of("topic", i), Batch: batch})
	}
	var enc Encoder
	b.ReportAllocs()
	for b.Loop() {
		if len(enc.Encode(13, -1, 30_000, list)) < 200 {
			b.Fatal("too few pieces")
		}
	}
}

func TestEncodeAgreesWithKmsg(t *testing.T) {
	var list []Append
	for i, topic := range []string{"a", "a", "b"} {
		x := Append{Key: partkey.Of(topic, int32(i)), Batch: batchtest.Batch{N: i + 1}.Bytes()}
		x.Leader.ID[0] = topic[0]
		list = append(list, x)
	}
	var enc Encoder
	for v := int16(3); v <= protocol.MaxVersion(protocol.KeyProduce); v++ {
		want := kmsg.ProduceRequest{Version: v, Acks: -1, TimeoutMillis: 5}
		for i, x := range list {
			if i != 1 {
				want.Topics = append(want.Topics, kmsg.ProduceRequestTopic{Topic: x.Topic, TopicID: x.Leader.ID})
			}
			last := &want.Topics[len(want.Topics)-1]
			last.Partitions = append(last.Partitions, kmsg.ProduceRequestTopicPartition{Partition: x.Partition, Records: x.Batch})
		}
		require.Equal(t, want.AppendTo(nil), bytes.Join(enc.Encode(v, -1, 5, list), nil), "version %d", v)
	}
}
