package chunks

import (
	"hash/crc32"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/protocol"
)

// sourceBatch returns a batch of equal records.
func sourceBatch(t *testing.T, r *protocol.Recoder, codec protocol.Codec, timestamp int64, records int, value []byte) protocol.Batch {
	header := kmsg.RecordBatch{
		Magic: 2, LastOffsetDelta: int32(records - 1), FirstTimestamp: timestamp, MaxTimestamp: timestamp,
		ProducerID: -1, ProducerEpoch: -1, FirstSequence: -1, NumRecords: int32(records),
	}
	for i := range int32(records) {
		record := kmsg.Record{OffsetDelta: i, Value: value}
		record.Length = int32(len(record.AppendTo(nil)) - 1)
		header.Records = record.AppendTo(header.Records)
	}
	header.Length = int32(len(header.AppendTo(nil)) - 12)
	header.CRC = int32(crc32.Checksum(header.AppendTo(nil)[21:], crc32.MakeTable(crc32.Castagnoli)))
	b, err := r.MergeAs(codec, []protocol.Batch{header.AppendTo(nil)})
	require.NoError(t, err)
	return b
}

func TestAMergedBatchIsOneThatAProducerCouldHaveSent(t *testing.T) {
	noise := make([]byte, 8000)
	_, _ = rand.NewChaCha8([32]byte{}).Read(noise) // it never fails
	shapes := []struct {
		name    string
		records int
		value   func(batch int) []byte
		hole    int64
	}{
		{"tiny records", 200, func(int) []byte { return nil }, 0},
		{"records between markers", 200, func(int) []byte { return noise[:70] }, 1},
		{"records that compress well", 1, func(int) []byte { return make([]byte, 50_000) }, 0},
		{"records that begin to compress well", 1, func(i int) []byte { return make([]byte, 1+i/30*50_000) }, 0},
		{"noise", 1, func(int) []byte { return noise }, 0},
	}
	recoder := protocol.NewRecoder(protocol.DefaultMaxOut)
	for _, codec := range []protocol.Codec{protocol.CodecNone, protocol.CodecGzip, protocol.CodecSnappy, protocol.CodecLZ4, protocol.CodecZstd} {
		for _, s := range shapes {
			t.Run(codec.String()+"/"+s.name, func(t *testing.T) {
				m := Merger{Eager: Compressed, Backlogged: true}
				var sizes Sizer
				for i, base := 0, int64(0); ; i++ {
					b := sourceBatch(t, recoder, codec, int64(i)<<50, s.records, s.value(i))
					b.SetBase(base, 0)
					c := Chunk{Batch: b, Base: base, Next: b.NextOffset(), Count: int64(s.records)}
					ok, sparse := m.CanAdd(&c, false, &sizes)
					if !ok {
						break
					}
					m.Add(c, sparse)
					base = c.Next + s.hole
				}
				all, parts := m.Take()
				merged, err := Recode(recoder, nil, parts, protocol.Stamp{Flags: all.Stamp.Flags})
				require.NoError(t, err)
				plain, err := recoder.PlainSize(merged)
				require.NoError(t, err)
				require.LessOrEqual(t, merged.Size(), protocol.MaxMergedBytes)
				require.LessOrEqual(t, plain, protocol.MaxMergedPlainBytes)
				require.LessOrEqual(t, merged.NumRecords(), int32(MergeRecords))
				require.Greater(t, plain, 500_000, "the round trip is used well")
				if codec == protocol.CodecZstd {
					require.Equal(t, plain, merged.DeclaredPlainSize())
				}
			})
		}
	}
}
