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

// record is the value of one of the topic's records, in JSON. A large one is compressed with gzip.
type record struct {
	V       int              `json:"v"`
	Entries []zeroloss.Entry `json:"entries,omitempty"`
	// State is the state at an earlier position, which its field At names.
	State *zeroloss.State `json:"state,omitempty"`
}

const (
	format = 1
	// large is the size from which a record is compressed, and largest bounds what one may unpack to.
	large   = 64 << 10
	largest = 256 << 20
	// mostPartitions is far above what a topic can have, and keeps a garbled entry from filling the memory.
	mostPartitions = 1 << 20
)

func (r record) encode() ([]byte, error) {
	r.V = format
	text, err := json.Marshal(r)
	if err != nil || len(text) < large {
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

// decode returns an empty record for a value that no Lockstep has written, as every other reader does. It fails for a later
// format, whose entries might forbid what the earlier ones allow.
func decode(value []byte) (record, error) {
	if !bytes.HasPrefix(value, []byte("{")) {
		if packed, err := gzip.NewReader(bytes.NewReader(value)); err == nil {
			value, _ = io.ReadAll(io.LimitReader(packed, largest)) // what is cut off is no JSON
		}
	}
	var r record
	err := json.Unmarshal(value, &r)
	if r.V > format {
		return record{}, fmt.Errorf("a record has the format %d, which a later release has written: upgrade this instance", r.V)
	}
	if err != nil || r.V != format || !r.sound() {
		r = record{}
	}
	return r, nil
}

func (r record) sound() bool {
	for _, e := range r.Entries {
		if e.Begin == nil {
			continue
		}
		for _, n := range e.Begin.Behind {
			if n > mostPartitions {
				return false
			}
		}
	}
	if r.State == nil {
		return true
	}
	for _, parts := range r.State.Parts {
		for _, p := range parts {
			if p == nil || !p.Writers.Sound() {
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
	one.Length = int32(len(one.AppendTo(nil)) - 1) // a length of 0 takes one byte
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
