package content

import (
	"encoding/binary"
	"hash/crc32"
	"strings"

	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

// record is a Kafka record that a test is about to write. It has no offset or leader epoch, because the broker assigns those.
type record struct {
	ts         int64 // the timestamp in milliseconds
	key, value []byte
	headers    []oracle.Header
}

// rec returns a record without headers.
func rec(ts int64, key, value string) record {
	return record{ts: ts, key: []byte(key), value: []byte(value)}
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// encode encodes records as one v2 batch without a producer id. It keeps every int64 timestamp unchanged, which no client library does.
func encode(codec oracle.Codec, recs []record) ([]byte, error) {
	var body []byte
	first, last := recs[0].ts, recs[0].ts
	for i, r := range recs {
		last = max(last, r.ts)
		b := []byte{0} // attributes
		b = binary.AppendVarint(b, r.ts-first)
		b = binary.AppendVarint(b, int64(i))
		b = appendBytes(b, r.key)
		b = appendBytes(b, r.value)
		b = binary.AppendVarint(b, int64(len(r.headers)))
		for _, h := range r.headers {
			b = appendBytes(b, []byte(h.Key))
			b = appendBytes(b, h.Value)
		}
		body = binary.AppendVarint(body, int64(len(b)))
		body = append(body, b...)
	}
	packed, err := oracle.Compress(codec, body)
	if err != nil {
		return nil, err
	}
	be := binary.BigEndian
	out := make([]byte, 61, 61+len(packed))
	out = append(out, packed...)
	be.PutUint32(out[8:], uint32(len(out)-12))
	be.PutUint32(out[12:], ^uint32(0))
	out[16] = 2
	be.PutUint16(out[21:], uint16(codec))
	be.PutUint32(out[23:], uint32(len(recs)-1))
	be.PutUint64(out[27:], uint64(first))
	be.PutUint64(out[35:], uint64(last))
	for i := 43; i < 57; i++ { // set the producer id, the producer epoch and the sequence to -1
		out[i] = 0xff
	}
	be.PutUint32(out[57:], uint32(len(recs)))
	be.PutUint32(out[17:], crc32.Checksum(out[21:], castagnoli))
	return out, nil
}

func appendBytes(b, v []byte) []byte {
	if v == nil {
		return binary.AppendVarint(b, -1)
	}
	b = binary.AppendVarint(b, int64(len(v)))
	return append(b, v...)
}

// Batch returns an uncompressed batch with one record, for [Produce].
func Batch(ts int64, key, value string) []byte {
	b, err := encode(oracle.None, []record{rec(ts, key, value)})
	if err != nil {
		panic(err) // only compression can fail
	}
	return b
}

// BatchOf returns a batch with one record for each "key=value". The value "null" makes a tombstone. The records' timestamps are step
// milliseconds apart.
func BatchOf(codec oracle.Codec, ts, step int64, kvs ...string) []byte {
	recs := make([]record, len(kvs))
	for i, kv := range kvs {
		k, v, _ := strings.Cut(kv, "=")
		recs[i] = rec(ts+int64(i)*step, k, v)
		if v == "null" {
			recs[i].value = nil
		}
	}
	b, err := encode(codec, recs)
	if err != nil {
		panic(err) // only an unknown codec can fail
	}
	return b
}

// BatchOfBytes returns a batch with one record whose key and value are arbitrary bytes.
func BatchOfBytes(codec oracle.Codec, ts int64, key, value []byte) []byte {
	b, err := encode(codec, []record{{ts: ts, key: key, value: value}})
	if err != nil {
		panic(err) // only an unknown codec can fail
	}
	return b
}
