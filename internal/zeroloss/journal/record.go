package journal

import (
	"bytes"
	"compress/gzip"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"io"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

// record is the value of one Kafka record in the zero-loss journal topic: either a list of entries, or a snapshot of the whole state. It is
// stored as JSON, and compressed with gzip if it is large.
type record struct {
	V       int              `json:"v"`
	Entries []zeroloss.Entry `json:"entries,omitempty"`
	// State is a snapshot of the state at an earlier position, State.At.
	State *zeroloss.State `json:"state,omitempty"`
}

const (
	format = 1
	// compressFrom is the size from which a record is compressed. maxUncompressed limits a record's size after decompression.
	compressFrom    = 64 << 10
	maxUncompressed = 256 << 20
	// maxPartitions limits the number of partitions in an entry, so that a corrupt entry can't fill the memory. It is far above what a
	// topic can have.
	maxPartitions = 1 << 20
)

func (r record) encode() ([]byte, error) {
	r.V = format
	text, err := json.Marshal(r)
	if err != nil || len(text) < compressFrom {
		return text, err
	}
	var packed bytes.Buffer
	w := gzip.NewWriter(&packed)
	if _, err := w.Write(text); err != nil {
		return nil, err
	}
	err = w.Close()
	return packed.Bytes(), err
}

// decode decodes the value of one Kafka record of the zero-loss journal. For a value that Lockstep has not written, decode returns an empty
// record, so that all readers skip it alike. A value in a newer format is an error. Skipping it would be unsafe, because it might say that
// fronts must hold more responses than before.
func decode(value []byte) (record, error) {
	if !bytes.HasPrefix(value, []byte("{")) {
		if packed, err := gzip.NewReader(bytes.NewReader(value)); err == nil {
			// After an error, the incomplete value is rejected below as invalid JSON.
			value, _ = io.ReadAll(io.LimitReader(packed, maxUncompressed))
		}
	}
	var r record
	err := json.Unmarshal(value, &r)
	if r.V > format {
		return record{}, fmt.Errorf("a record has the format %d, which a later release has written: upgrade this instance", r.V)
	}
	if err != nil || r.V != format || !r.valid() {
		r = record{}
	}
	return r, nil
}

func (r record) valid() bool {
	for _, e := range r.Entries {
		if e.Activation == nil {
			continue
		}
		for _, n := range e.Activation.Behind {
			if n > maxPartitions {
				return false
			}
		}
	}
	if r.State == nil {
		return true
	}
	for _, parts := range r.State.Parts {
		for _, p := range parts {
			if p == nil || !p.RecentProducers.Valid() {
				return false
			}
		}
	}
	for _, p := range r.State.Producers {
		if p == nil {
			return false
		}
	}
	for _, w := range r.State.Fronts {
		if w == nil {
			return false
		}
	}
	return true
}

// batchOf returns a batch with one record.
func batchOf(value []byte) []byte {
	one := kmsg.Record{Value: value}
	now := time.Now().UnixMilli()
	one.Length = int32(len(one.AppendTo(nil)) - 1) // The subtracted byte is the length field itself, which is still 0.
	b := kmsg.RecordBatch{
		PartitionLeaderEpoch: -1, Magic: 2, FirstTimestamp: now, MaxTimestamp: now, ProducerID: -1, ProducerEpoch: -1, FirstSequence: -1,
		NumRecords: 1, Records: one.AppendTo(nil),
	}
	const lengthAt, crcAt, checkedFrom = 8, 17, 21
	raw := b.AppendTo(nil)
	binary.BigEndian.PutUint32(raw[lengthAt:], uint32(len(raw)-lengthAt-4))
	binary.BigEndian.PutUint32(raw[crcAt:], crc32.Checksum(raw[checkedFrom:], crc32.MakeTable(crc32.Castagnoli)))
	return raw
}
