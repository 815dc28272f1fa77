// Package batchtest builds record batches for the tests of the mirror and its parts.
package batchtest

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"math"
	"strings"

	"github.com/lockstep-kafka/lockstep/protocol"
)

// Batch describes a Kafka record batch of N records that a test of the mirror wants to build, in the form in which a broker stores it.
type Batch struct {
	Base     int64
	N        int
	Epoch    int32
	PID      int64 // the producer id; 0 means none, and is encoded as -1
	Txn      bool
	Control  bool
	Abort    bool
	Empty    bool
	Holes    bool // every second offset has no record; N counts only the records
	LogTime  bool
	MaxTS    int64
	LastHole int // the number of offsets without a record after the last record
	Pad      int // extra bytes in each value
}

// Bytes encodes the batch.
func (r Batch) Bytes() protocol.Batch {
	if r.PID == 0 {
		r.PID = -1
	}
	if r.MaxTS == 0 {
		r.MaxTS = 1000
	}
	var recs []byte
	step := 1
	if r.Holes {
		step = 2
	}
	n := r.N
	if r.Empty {
		n = 0
	}
	for i := range n {
		var b []byte
		b = append(b, 0)
		b = binary.AppendVarint(b, 0)
		b = binary.AppendVarint(b, int64(i*step))
		key := []byte(fmt.Sprintf("k%d", i))
		val := []byte(fmt.Sprintf("v%d", r.Base+int64(i*step)))
		val = append(val, strings.Repeat("x", r.Pad)...)
		if r.Control {
			typ := byte(1)
			if r.Abort {
				typ = 0
			}
			key = []byte{0, 0, 0, typ}
			val = []byte{0, 0, 0, 0, 0, 0}
		}
		b = binary.AppendVarint(b, int64(len(key)))
		b = append(b, key...)
		b = binary.AppendVarint(b, int64(len(val)))
		b = append(b, val...)
		b = binary.AppendVarint(b, 0)
		recs = append(binary.AppendVarint(recs, int64(len(b))), b...)
	}
	h := make([]byte, 61)
	binary.BigEndian.PutUint64(h, uint64(r.Base))
	binary.BigEndian.PutUint32(h[8:], uint32(49+len(recs)))
	binary.BigEndian.PutUint32(h[12:], uint32(r.Epoch))
	h[16] = 2
	var attr uint16
	if r.LogTime {
		attr |= 8
	}
	if r.Txn || r.Control {
		attr |= 16
	}
	if r.Control {
		attr |= 32
	}
	binary.BigEndian.PutUint16(h[21:], attr)
	binary.BigEndian.PutUint32(h[23:], uint32((r.N-1)*step+r.LastHole))
	binary.BigEndian.PutUint64(h[27:], uint64(r.MaxTS))
	binary.BigEndian.PutUint64(h[35:], uint64(r.MaxTS))
	binary.BigEndian.PutUint64(h[43:], uint64(r.PID))
	if r.PID == -1 {
		binary.BigEndian.PutUint16(h[51:], math.MaxUint16)
		binary.BigEndian.PutUint32(h[53:], math.MaxUint32)
	}
	binary.BigEndian.PutUint32(h[57:], uint32(n))
	out := append(h, recs...)
	binary.BigEndian.PutUint32(out[17:], crc32.Checksum(out[21:], crc32.MakeTable(crc32.Castagnoli)))
	return out
}
