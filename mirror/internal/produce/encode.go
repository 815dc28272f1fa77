package produce

import (
	"encoding/binary"
	"hash/crc32"
	"net"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/protocol"
)

// Encoder builds the body of a Produce request without copying the record batches. Each call of Encode reuses the buffers of the previous
// call.
type Encoder struct {
	head []byte
	// Encode writes everything except the batches into e.head. pieceEnds has, for each batch, the index in e.head at which that batch
	// belongs.
	pieceEnds []int
	bufs      net.Buffers
}

// Encode returns the body of a Produce request (v3 to v13) as buffers for a vectored write, in which pieces of encoded fields alternate
// with the batches. Adjacent elements of list with the same topic share one topic entry.
func (e *Encoder) Encode(version, acks int16, timeoutMs int32, list []Append) net.Buffers {
	flexible := version >= 9
	h := e.head[:0]
	count := func(n int) { // count appends the length of an array.
		if flexible {
			h = binary.AppendUvarint(h, uint64(n)+1)
		} else {
			h = binary.BigEndian.AppendUint32(h, uint32(n))
		}
	}
	if flexible {
		h = append(h, 0) // null transactional id
	} else {
		h = append(h, 0xff, 0xff)
	}
	h = binary.BigEndian.AppendUint16(h, uint16(acks))
	h = binary.BigEndian.AppendUint32(h, uint32(timeoutMs))
	topics := 0
	for i := range list {
		if i == 0 || list[i].Topic != list[i-1].Topic {
			topics++
		}
	}
	count(topics)
	e.pieceEnds = e.pieceEnds[:0]
	for i := 0; i < len(list); {
		n := 1
		for i+n < len(list) && list[i+n].Topic == list[i].Topic {
			n++
		}
		name := list[i].Topic
		switch {
		case version >= 13:
			h = append(h, list[i].Leader.ID[:]...)
		case flexible:
			h = append(binary.AppendUvarint(h, uint64(len(name))+1), name...)
		default:
			h = append(binary.BigEndian.AppendUint16(h, uint16(len(name))), name...)
		}
		count(n)
		for range n {
			s := &list[i]
			h = binary.BigEndian.AppendUint32(h, uint32(s.Partition))
			if flexible {
				h = binary.AppendUvarint(h, uint64(len(s.Batch))+1)
			} else {
				h = binary.BigEndian.AppendUint32(h, uint32(len(s.Batch)))
			}
			e.pieceEnds = append(e.pieceEnds, len(h))
			if flexible {
				h = append(h, 0) // partition tags
			}
			i++
		}
		if flexible {
			h = append(h, 0) // topic tags
		}
	}
	if flexible {
		h = append(h, 0) // request tags
	}
	e.head = h
	out, from := e.bufs[:0], 0
	for i, pieceEnd := range e.pieceEnds {
		out = append(out, h[from:pieceEnd], list[i].Batch)
		from = pieceEnd
	}
	if from < len(h) {
		out = append(out, h[from:])
	}
	e.bufs = out
	return out
}

// OneRecordBatch builds a batch with one record.
func OneRecordBatch(key, value []byte, at time.Time) protocol.Batch {
	rec := make([]byte, 3, len(key)+len(value)+24) // attributes, timestamp and offset delta
	rec = append(binary.AppendVarint(rec, int64(len(key))), key...)
	rec = append(binary.AppendVarint(rec, int64(len(value))), value...)
	rec = append(rec, 0) // no headers
	rb := kmsg.NewRecordBatch()
	rb.Magic = 2
	rb.PartitionLeaderEpoch = -1
	rb.ProducerID = -1
	rb.ProducerEpoch = -1
	rb.FirstSequence = -1
	rb.FirstTimestamp = at.UnixMilli()
	rb.MaxTimestamp = at.UnixMilli()
	rb.NumRecords = 1
	rb.Records = append(binary.AppendVarint(nil, int64(len(rec))), rec...)
	rb.Length = int32(49 + len(rb.Records))
	b := protocol.Batch(rb.AppendTo(nil))
	binary.BigEndian.PutUint32(b[17:], crc32.Checksum(b[21:], crc32.MakeTable(crc32.Castagnoli)))
	return b
}
