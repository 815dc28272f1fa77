package protocol

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"math"
)

// These are the byte offsets of the fields of a v2 record batch (Kafka's DefaultRecordBatch). The CRC covers everything
// from the attributes on.
const (
	offBaseOffset      = 0
	offLength          = 8
	offLeaderEpoch     = 12
	offMagic           = 16
	offCRC             = 17
	offAttributes      = 21
	offLastOffsetDelta = 23
	offBaseTimestamp   = 27
	offMaxTimestamp    = 35
	offProducerID      = 43
	offProducerEpoch   = 51
	offBaseSequence    = 53
	offNumRecords      = 57

	// BatchHeaderSize is the size in bytes of a v2 batch without its records.
	BatchHeaderSize = 61

	sizePrefix = 12 // base offset and length, which the length field doesn't count
	magicV2    = 2
)

// Bits of the attributes field.
const (
	attrCodec         = 0x07
	attrLogAppendTime = 1 << 3
	attrTransactional = 1 << 4
	attrControl       = 1 << 5
	attrDeleteHorizon = 1 << 6
)

// Codec is the compression type of a record batch, which is stored in the lowest three bits of the batch's attributes.
type Codec uint8

// The five codecs that Kafka knows (CompressionType).
const (
	CodecNone   Codec = 0
	CodecGzip   Codec = 1
	CodecSnappy Codec = 2
	CodecLZ4    Codec = 3
	CodecZstd   Codec = 4
)

// String is the codec's name as in Kafka's compression.type.
func (c Codec) String() string {
	switch c {
	case CodecNone:
		return "none"
	case CodecGzip:
		return "gzip"
	case CodecSnappy:
		return "snappy"
	case CodecLZ4:
		return "lz4"
	case CodecZstd:
		return "zstd"
	}
	return fmt.Sprintf("codec %d", uint8(c))
}

// These errors classify unusable batches. This package may wrap them with details.
var (
	// ErrPartialBatch means that the bytes end inside a batch. That is normal for a Fetch response that reached its size limit, so drop the
	// rest and fetch again.
	ErrPartialBatch = errors.New("partial record batch")
	// ErrMagic means that the message format is not v2.
	ErrMagic = errors.New("record batch is not of message format v2")
	// ErrCorruptBatch means that sizes, counts or records contradict each other.
	ErrCorruptBatch = errors.New("corrupt record batch")
	// ErrCRC means that the batch's CRC-32C is wrong. This package never gives such a batch a valid CRC.
	ErrCRC = errors.New("record batch with a wrong CRC")
	// ErrControlBatch marks a control batch. Brokers refuse it from clients, so skip it.
	ErrControlBatch = errors.New("control batch")
	// ErrEmptyBatch marks a batch that compaction has emptied. Brokers refuse it, so skip it.
	ErrEmptyBatch = errors.New("record batch without records")
	// ErrHoles marks a batch with fewer records than offsets. Brokers refuse it, so Densify it first.
	ErrHoles = errors.New("record batch with holes")
	// ErrLogAppendTime marks a batch of the timestamp type LogAppendTime, which can't be produced as it is. A broker either refuses it, or
	// loses the append time and goes by the records' original timestamps. [Densify] converts such a batch by writing the append time into
	// each record.
	ErrLogAppendTime = errors.New("record batch with timestamp type LogAppendTime")
)

// Batch is the raw bytes of exactly one Kafka record batch of format v2: a header of 61 bytes, followed by the possibly compressed records.
// Its methods read and change the header in place. They neither check bounds nor allocate, so they may panic on a slice that doesn't come
// from NextBatch.
type Batch []byte

// NextBatch splits b into its first batch and the rest, which both alias b. It checks the header, but not the CRC or
// the records. It returns io.EOF if b is empty, ErrPartialBatch if b ends inside the batch, ErrMagic for v0 and v1
// messages, and ErrCorruptBatch for impossible lengths and counts.
func NextBatch(b []byte) (Batch, []byte, error) {
	if len(b) == 0 {
		return nil, nil, io.EOF
	}
	if len(b) <= offMagic {
		return nil, b, ErrPartialBatch
	}
	if m := b[offMagic]; m != magicV2 {
		return nil, b, fmt.Errorf("%w: magic %d at offset %d; rewrite the topic with a client and broker of Kafka 0.11 or later",
			ErrMagic, m, Batch(b).BaseOffset())
	}
	length := int32(binary.BigEndian.Uint32(b[offLength:]))
	if length < BatchHeaderSize-sizePrefix {
		return nil, b, fmt.Errorf("%w: length %d is less than a header's %d", ErrCorruptBatch, length, BatchHeaderSize-sizePrefix)
	}
	size := int64(length) + sizePrefix
	if size > int64(len(b)) {
		return nil, b, ErrPartialBatch
	}
	batch := Batch(b[:size:size])
	n := batch.NumRecords()
	last := batch.LastOffsetDelta()
	switch {
	case batch.BaseOffset() < 0 || last < 0:
		return nil, b, fmt.Errorf("%w: base offset %d, last offset delta %d", ErrCorruptBatch, batch.BaseOffset(), last)
	case batch.BaseOffset()+int64(last)+1 < 0:
		return nil, b, fmt.Errorf("%w: base offset %d and last offset delta %d overflow", ErrCorruptBatch, batch.BaseOffset(), last)
	case n < 0 || int64(n) > int64(last)+1:
		return nil, b, fmt.Errorf("%w: %d records in %d offsets", ErrCorruptBatch, n, int64(last)+1)
	}
	return batch, b[size:], nil
}

// HoleBatch returns a batch without records for the offsets [v, end), like those that Kafka's cleaner leaves. It makes
// a reader continue at end.
func HoleBatch(v, end int64, epoch int32) Batch {
	b := make(Batch, BatchHeaderSize)
	b.SetBase(v, epoch)
	b.putInt32(offLength, BatchHeaderSize-sizePrefix)
	b[offMagic] = magicV2
	b.putInt32(offLastOffsetDelta, int32(min(end-v, math.MaxInt32)-1))
	b.putInt64(offBaseTimestamp, -1)
	b.putInt64(offMaxTimestamp, -1)
	b.putProducer(-1, -1, -1)
	binary.BigEndian.PutUint32(b[offCRC:], crc32.Checksum(b[offAttributes:], crcTable))
	return b
}

// MarkerBatch returns a commit marker at offset v that belongs to no producer. It makes a consumer continue after offset v.
func MarkerBatch(v int64, epoch int32) Batch {
	// The record's key has version 0 and the type commit. Its value has version 0 and coordinator epoch 0.
	const record = "\x20\x00\x00\x00" + "\x08\x00\x00\x00\x01" + "\x0c\x00\x00\x00\x00\x00\x00" + "\x00"
	b := append(HoleBatch(v, v+1, epoch), record...)
	b.putInt32(offLength, int32(len(b)-sizePrefix))
	b.putInt32(offNumRecords, 1)
	binary.BigEndian.PutUint16(b[offAttributes:], attrTransactional|attrControl)
	binary.BigEndian.PutUint32(b[offCRC:], crc32.Checksum(b[offAttributes:], crcTable))
	return b
}

// BaseOffset is the offset of the batch's first record. It stays the same if the cleaner removes that record.
func (b Batch) BaseOffset() int64 { return b.int64(offBaseOffset) }

// Size is the batch's whole size in bytes: 12 + its length field.
func (b Batch) Size() int { return int(b.int32(offLength)) + sizePrefix }

// PartitionLeaderEpoch is the epoch of the leader that appended the batch. The CRC doesn't cover it.
func (b Batch) PartitionLeaderEpoch() int32 { return b.int32(offLeaderEpoch) }

// Magic is the message format, which is always 2.
func (b Batch) Magic() int8 { return int8(b[offMagic]) }

// CRC is the CRC-32C field.
func (b Batch) CRC() uint32 { return binary.BigEndian.Uint32(b[offCRC:]) }

// Attributes is the attributes field.
func (b Batch) Attributes() int16 { return int16(binary.BigEndian.Uint16(b[offAttributes:])) }

// LastOffsetDelta is the last record's offset minus the base offset. It stays the same if the cleaner removes that record.
func (b Batch) LastOffsetDelta() int32 { return b.int32(offLastOffsetDelta) }

// BaseTimestamp is the time, in ms, from which the records' timestamp deltas count. It is the delete horizon if
// HasDeleteHorizon, and otherwise the first record's time.
func (b Batch) BaseTimestamp() int64 { return b.int64(offBaseTimestamp) }

// MaxTimestamp is the largest timestamp in ms, or the append time of the whole
// batch when LogAppendTime.
func (b Batch) MaxTimestamp() int64 { return b.int64(offMaxTimestamp) }

// ProducerID is the producer id, or -1 if there is none. In a mirrored batch, a value of -2 or less encodes the source offset (see
// [Stamp]).
func (b Batch) ProducerID() int64 { return b.int64(offProducerID) }

// ProducerEpoch is the producer's epoch, -1 for none.
func (b Batch) ProducerEpoch() int16 { return int16(binary.BigEndian.Uint16(b[offProducerEpoch:])) }

// BaseSequence is the first record's sequence number, -1 for none.
func (b Batch) BaseSequence() int32 { return b.int32(offBaseSequence) }

// NumRecords is the number of records in the batch.
func (b Batch) NumRecords() int32 { return b.int32(offNumRecords) }

// NextOffset is the offset after the batch.
func (b Batch) NextOffset() int64 { return b.BaseOffset() + int64(b.LastOffsetDelta()) + 1 }

// IsControl reports whether b is a control batch, such as a transaction marker.
func (b Batch) IsControl() bool { return b.Attributes()&attrControl != 0 }

// IsTransactional reports whether b was written in a transaction.
func (b Batch) IsTransactional() bool { return b.Attributes()&attrTransactional != 0 }

// Codec is the batch's compression; values above 4 are unknown to Kafka.
func (b Batch) Codec() Codec { return Codec(b.Attributes() & attrCodec) }

// LogAppendTime reports whether MaxTimestamp serves as every record's timestamp.
func (b Batch) LogAppendTime() bool { return b.Attributes()&attrLogAppendTime != 0 }

// HasDeleteHorizon reports whether BaseTimestamp is the time from which the cleaner may remove the batch's tombstones
// and markers (KIP-534).
func (b Batch) HasDeleteHorizon() bool { return b.Attributes()&attrDeleteHorizon != 0 }

// HasHoles reports whether b has fewer records than offsets, as it does after the cleaner has removed some. Otherwise
// its records have consecutive offsets.
func (b Batch) HasHoles() bool { return b.NumRecords() != b.LastOffsetDelta()+1 }

func (b Batch) int32(at int) int32 { return int32(binary.BigEndian.Uint32(b[at:])) }
func (b Batch) int64(at int) int64 { return int64(binary.BigEndian.Uint64(b[at:])) }

func (b Batch) putInt32(at int, v int32) { binary.BigEndian.PutUint32(b[at:], uint32(v)) }
func (b Batch) putInt64(at int, v int64) { binary.BigEndian.PutUint64(b[at:], uint64(v)) }

func (b Batch) setAttributes(a int16) { binary.BigEndian.PutUint16(b[offAttributes:], uint16(a)) }
