package guard

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/memlog"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/held"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/overdue"
	"github.com/lockstep-kafka/lockstep/protocol"
)

func TestHeadersAreFoundInChunksOfAnySize(t *testing.T) {
	var h HeaderScanner
	for version := int16(transactionalVersion); version <= protocol.MaxVersion(protocol.KeyProduce); version++ {
		q := &kmsg.ProduceRequest{Version: version, TransactionID: new("app")}
		records := []memlog.Record{{Value: "v"}}
		var want []held.BatchHeader
		for n, name := range []string{"first", "second"} {
			id, batch := [16]byte{byte(n + 1)}, memlog.Batch{Records: records, Idempotent: true, Producer: 7, Sequence: int32(n)}.Bytes()
			q.Topics = append(q.Topics, kmsg.ProduceRequestTopic{Topic: name, TopicID: id, Partitions: []kmsg.ProduceRequestTopicPartition{
				{
					Partition: 1,
					Records:   memlog.Batch{Records: records}.Bytes(),
				}, {Partition: 2}, {Partition: 3, Records: batch[:30]}, {Partition: 70_000, Records: batch},
			}})
			if version >= ProduceByIDVersion {
				name = string(id[:])
			}
			want = append(want, held.BatchHeader{
				Topic:     ledger.HashTopic([]byte(name)),
				Partition: 70_000,
				Owner:     overdue.Anonymous.With([]byte("app")),
				Bytes:     [protocol.BatchHeaderSize]byte(batch),
			})
		}
		frame := q.AppendTo(protocol.AppendRequestHeader(nil, protocol.KeyProduce, version, 1, []byte("client")))
		for size := 1; size <= len(frame); size++ {
			h.Begin(version, 8)
			for chunk := range slices.Chunk(frame, size) {
				h.Feed(chunk)
			}
			require.Equal(t, want, h.End(), "version %d in chunks of %d", version, size)
		}
		h.Feed(frame)
		require.Empty(t, h.End(), "no request has begun")
	}
}
