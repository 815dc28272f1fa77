package proxytest

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/protocol"
)

// Record describes one Kafka record of a batch that a test builds.
type Record struct {
	delta int32
	Time  int64
	Value string
}

// Batch builds a v2 batch, as a producer on the source would have written it.
func Batch(t require.TestingT, base int64, last int32, recs ...Record) protocol.Batch {
	var payload []byte
	h := kmsg.RecordBatch{
		FirstOffset: base, Magic: 2, LastOffsetDelta: last, ProducerID: -1, ProducerEpoch: -1, FirstSequence: -1, PartitionLeaderEpoch: -1,
		NumRecords: int32(len(recs)),
	}
	if len(recs) > 0 {
		h.FirstTimestamp = recs[0].Time
		h.MaxTimestamp = recs[0].Time
	}
	for _, r := range recs {
		k := kmsg.Record{TimestampDelta64: r.Time - h.FirstTimestamp, OffsetDelta: r.delta, Value: []byte(r.Value)}
		k.Length = int32(len(k.AppendTo(nil)) - 1)
		payload = k.AppendTo(payload)
		h.MaxTimestamp = max(h.MaxTimestamp, r.Time)
	}
	h.Records = payload
	h.Length = int32(49 + len(payload))
	b := protocol.Batch(h.AppendTo(nil))
	binary.BigEndian.PutUint32(b[17:], crc32.Checksum(b[21:], crc32.MakeTable(crc32.Castagnoli)))
	out, rest, err := protocol.NextBatch(b)
	require.NoError(t, err)
	require.Empty(t, rest)
	return out
}

// Dense builds a batch of n records at consecutive offsets, beginning at offset v. Each record's value is its offset.
func Dense(t require.TestingT, v int64, n int, ts int64) protocol.Batch {
	recs := make([]Record, n)
	for i := range recs {
		recs[i] = Record{int32(i), ts, fmt.Sprint(v + int64(i))}
	}
	return Batch(t, v, int32(n-1), recs...)
}

// Stamp turns b into a mirrored batch, by writing the source's offset and leader epoch from s into its header.
func Stamp(t require.TestingT, b protocol.Batch, s protocol.Stamp) protocol.Batch {
	require.NoError(t, b.WriteStamp(s))
	return b
}

// Idempotent gives a batch a producer id.
func Idempotent(b protocol.Batch, pid int64) protocol.Batch {
	binary.BigEndian.PutUint64(b[43:], uint64(pid))
	binary.BigEndian.PutUint16(b[51:], 0)
	binary.BigEndian.PutUint32(b[53:], 0)
	binary.BigEndian.PutUint32(b[17:], crc32.Checksum(b[21:], crc32.MakeTable(crc32.Castagnoli)))
	return b
}

// Transactional sets the producer fields and attributes of a client's batch.
func Transactional(b protocol.Batch, pid int64, control bool) protocol.Batch {
	attrs := uint16(1 << 4)
	if control {
		attrs |= 1 << 5
	}
	binary.BigEndian.PutUint16(b[21:], attrs)
	binary.BigEndian.PutUint64(b[43:], uint64(pid))
	binary.BigEndian.PutUint16(b[51:], 0)
	binary.BigEndian.PutUint32(b[53:], 0)
	binary.BigEndian.PutUint32(b[17:], crc32.Checksum(b[21:], crc32.MakeTable(crc32.Castagnoli)))
	return b
}

// EndMarker builds a transaction marker. The caller must set the batch's attributes with [Transactional].
func EndMarker(t require.TestingT, abort bool, ts int64) protocol.Batch {
	typ := kmsg.ControlRecordKeyTypeCommit
	if abort {
		typ = kmsg.ControlRecordKeyTypeAbort
	}
	key := kmsg.ControlRecordKey{Type: typ}
	value := kmsg.EndTxnMarker{}
	rec := kmsg.Record{Key: key.AppendTo(nil), Value: value.AppendTo(nil)}
	rec.Length = int32(len(rec.AppendTo(nil)) - 1)
	payload := rec.AppendTo(nil)
	h := kmsg.RecordBatch{
		Length: int32(49 + len(payload)), Magic: 2, NumRecords: 1, FirstTimestamp: ts, MaxTimestamp: ts, Records: payload, ProducerID: -1,
	}
	b, _, err := protocol.NextBatch(h.AppendTo(nil))
	require.NoError(t, err)
	return b
}

// Sequenced is like Idempotent, but also sets the batch's first sequence number.
func Sequenced(b protocol.Batch, pid int64, first uint32) protocol.Batch {
	b = Idempotent(b, pid)
	binary.BigEndian.PutUint32(b[53:], first)
	binary.BigEndian.PutUint32(b[17:], crc32.Checksum(b[21:], crc32.MakeTable(crc32.Castagnoli)))
	return b
}
