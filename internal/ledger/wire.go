package ledger

import (
	"encoding/binary"
	"fmt"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
)

// ledgerVersions caps the API versions of the ledger's Kafka clients. With these caps, Fetch and Produce identify topics by name, and
// transactions don't use the second part of KIP-890, in which EndTxn changes the producer's epoch. The caps work with brokers from 2.8 to
// 4.x.
func ledgerVersions() kgo.Opt {
	v := kconn.ClientVersions()
	v.SetMaxKeyVersion(int16(kmsg.Produce), 11)
	v.SetMaxKeyVersion(int16(kmsg.Fetch), 12)
	v.SetMaxKeyVersion(int16(kmsg.Metadata), 12)
	v.SetMaxKeyVersion(int16(kmsg.InitProducerID), 4)
	v.SetMaxKeyVersion(int16(kmsg.AddPartitionsToTxn), 3)
	v.SetMaxKeyVersion(int16(kmsg.EndTxn), 4)
	return kgo.MaxVersions(v)
}

// leadersOf returns the leader of each ledger partition, or -1 where there is none.
func leadersOf(t kadm.TopicDetail) (leaders [Partitions]int32, err error) {
	if t.Err != nil {
		return leaders, t.Err
	}
	if n := len(t.Partitions); n != Partitions {
		return leaders, wrongPartitions(n)
	}
	for i := range leaders {
		leaders[i] = -1
	}
	for _, p := range t.Partitions {
		if p.Partition < 0 || p.Partition >= Partitions {
			return leaders, fmt.Errorf("metadata names partition %d", p.Partition)
		}
		leaders[p.Partition] = p.Leader
	}
	return leaders, nil
}

// lastBatch returns the end offset and leader epoch of the last whole batch in b, or (-1, -1). It includes batches without records, because
// the reader must advance past their offsets too.
func lastBatch(b []byte) (end int64, epoch int32) {
	end, epoch = -1, -1
	for len(b) >= 61 {
		size := int64(binary.BigEndian.Uint32(b[8:])) + 12
		if size < 61 || size > int64(len(b)) || b[16] != 2 {
			break
		}
		end = int64(binary.BigEndian.Uint64(b)) + int64(binary.BigEndian.Uint32(b[23:])) + 1
		epoch = int32(binary.BigEndian.Uint32(b[12:]))
		b = b[size:]
	}
	return end, epoch
}
