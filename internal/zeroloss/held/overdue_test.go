package held

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/memlog"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/overdue"
	"github.com/lockstep-kafka/lockstep/protocol"
)

func TestAllPartitionsOfAFailedRequestAreOverdueUntilTheProducerGoesOn(t *testing.T) {
	for _, neighbour := range []kmsg.ProduceResponseTopicPartition{{BaseOffset: 50}, {ErrorCode: kerr.NotEnoughReplicas.Code}} {
		gate, now := &marks{table: overdue.New()}, int64(0)
		write := func(value string, sequence int32, offset int64, others ...kmsg.ProduceResponseTopicPartition) error {
			now++
			b := memlog.Batch{Records: []memlog.Record{{Value: value}}, Idempotent: true, Sequence: sequence, Time: now}.Bytes()
			r := &kmsg.ProduceResponse{Version: 7, Topics: []kmsg.ProduceResponseTopic{{
				Topic: "t", Partitions: append(others, kmsg.ProduceResponseTopicPartition{Partition: 1, BaseOffset: offset}),
			}}}
			hold(t, gate, Request{
				Headers: []BatchHeader{{Topic: ledger.HashTopic([]byte("t")), Partition: 1, Bytes: [protocol.BatchHeaderSize]byte(b)}},
			}, r)
			return kerr.ErrorForCode(r.Topics[0].Partitions[len(others)].ErrorCode)
		}
		require.NoError(t, write("a", 3, 10, neighbour))
		require.ErrorIs(t, write("b", 3, 10), kerr.OutOfOrderSequenceNumber)
		require.NoError(t, write("a", 3, 10), "a retry with another time")
		require.NoError(t, write("b", 3, 11), "the broker has forgotten the producer, and has appended it")
		require.NoError(t, write("c", 4, 12))
		require.True(t, gate.table.Empty())
	}
}
