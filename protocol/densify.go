package protocol

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"math"
)

// This file is the slow path. It handles batches that a broker won't accept unchanged, and all other work that reads records. Run it in a
// worker pool, never on an event loop.
//
// Holes. A batch of a compacted source may have fewer records than offsets, and brokers refuse such a batch. Densify renumbers the records
// 0, 1, 2 … and appends a header with the key DeltaHeader to each record. The header's value is two unsigned varints (base 128, low bits
// first): the record's offset delta on the source, and the batch's lastOffsetDelta on the source. Every record repeats the lastOffsetDelta,
// because the destination's cleaner may remove any record. The cleaner never changes a header. The flag "renumbered" in the batch's [Stamp]
// says that each record's last header is Lockstep's, so an application's header of the same name is preserved.
//
// LogAppendTime. Each record's true time is the batch's maxTimestamp, while the deltas hold the producer's times. The batch header alone
// can't carry the true time through a CreateTime topic. If attribute bit 3 is cleared, Kafka's LogValidator reads the records, even
// compressed ones, and writes their largest time into maxTimestamp. If the bit stays set, Kafka 4.3.1 clears it and keeps maxTimestamp. But
// older brokers refuse the batch, and a cleaner that rewrites the batch loses the time anyway. So Densify writes the append time into each
// record, where the time index, retention and direct readers of the destination see it too. If the deltas already match, only the header
// changes. RestoreLogAppend sets the bit again, and clients then use maxTimestamp for every record. The producer's times are lost, but no
// client of the source could see them.
//
// Emptied batches. When Kafka 4's cleaner removes all records of the last batch in a cleaning round, it keeps the bare header
// (KAFKA-17076). The source's lastOffsetDelta is lost with the records, so such a batch covers only the number of offsets in its header.
// That number is never too high, and the remaining offsets are a hole.
//
// Delete horizon. With attribute bit 6, the base timestamp is the horizon, and the deltas count from it (DefaultRecordBatch). So Densify
// and Undensify both keep that base timestamp.

// DeltaHeader is the key of the header that Densify appends to records.
const DeltaHeader = "lockstep.delta"

// DefaultMaxOut limits the decompressed size of a batch, in bytes, for the functions that take no limit.
const DefaultMaxOut = 128 << 20

// Densify converts a batch that a broker would not accept as it is, because the batch has holes or the timestamp type LogAppendTime. It
// numbers the records consecutively, and writes the append time into each record. The result has the same records and codec and a new CRC,
// and shares no memory with b. If b needs no conversion, Densify returns b itself. logAppend must equal b.LogAppendTime().
//
// The caller must store the conversion in the flags of the [Stamp] that it writes into the result's header. It sets the flag "renumbered"
// if b has holes, and the flag "log-append-time" if logAppend is true.
//
// Densify checks the CRC before it converts, and returns ErrCRC, so that a corrupt batch never gets a valid CRC. It returns ErrControlBatch
// or ErrEmptyBatch for batches to skip, and ErrCorruptBatch or ErrCodec for unreadable ones. It returns ErrTooLarge if the records
// decompress to more than maxOut bytes, and uses at most a small multiple of maxOut in memory.
func Densify(b Batch, logAppend bool, maxOut int) (Batch, error) {
	return NewRecoder(maxOut).Densify(b, logAppend)
}

// Undensify restores a mirrored batch that had holes on the source. [Densify] has numbered the batch's records consecutively, and stored
// their original offsets in a record header (DeltaHeader). Undensify returns the batch as the source had it, with base offset v, the given
// leader epoch, and producer fields of -1. logAppend says that the source's batch had the timestamp type LogAppendTime.
//
// The result shares no memory with b, and a batch that the cleaner has emptied stays empty. The errors are ErrCRC, ErrCodec, ErrTooLarge
// and ErrCorruptBatch, which is also returned if the record header is missing.
func Undensify(b Batch, v int64, epoch int32, logAppend bool) (Batch, error) {
	return NewRecoder(DefaultMaxOut).Undensify(b, v, epoch, logAppend)
}

// VirtualCount returns the number of source offsets that a batch covered before [Densify] renumbered its records. For a batch that the
// cleaner has emptied, it returns the number of offsets in the batch's header. The errors are those of Undensify.
func VirtualCount(b Batch) (int64, error) { return NewRecoder(DefaultMaxOut).VirtualCount(b) }

// Records calls f for each record until f returns false. The RecordView is valid only during the call. Records doesn't check the CRC, and
// its errors are ErrCorruptBatch, ErrCodec and ErrTooLarge.
func Records(b Batch, f func(RecordView) bool) error {
	return NewRecoder(DefaultMaxOut).Records(b, f)
}

// Recoder decompresses and re-encodes record batches, for work that can't be done in the header alone, such as renumbering, merging and
// splitting. It reuses its buffers and codecs between batches. It is not safe for concurrent use, so each worker needs its own.
type Recoder struct {
	// Alloc, if set, returns an empty slice with capacity n for a result. It is called at most once per result, and a
	// result that outgrows the slice moves to new memory.
	Alloc func(n int) []byte

	codecs  codecs
	plain   []byte // the decompressed records of the input batch
	records []byte // the uncompressed records of the batch that is being built
}

// NewRecoder makes a Recoder that lets one batch decompress to maxOut bytes.
func NewRecoder(maxOut int) *Recoder { return &Recoder{codecs: codecs{maxOut: maxOut}} }

// Densify works like the function [Densify].
func (r *Recoder) Densify(b Batch, logAppend bool) (Batch, error) {
	holes := b.HasHoles()
	switch {
	case b.IsControl():
		return nil, ErrControlBatch
	case b.NumRecords() == 0:
		return nil, ErrEmptyBatch
	case logAppend != b.LogAppendTime():
		return nil, fmt.Errorf("%w: %v, but it is to be stamped %v", ErrLogAppendTime, b.LogAppendTime(), logAppend)
	case !b.CheckCRC():
		return nil, ErrCRC
	case !holes && !logAppend:
		return b, nil
	}

	base := b.BaseTimestamp()
	if logAppend && !b.HasDeleteHorizon() {
		base = b.MaxTimestamp()
	}
	appended := b.MaxTimestamp() - base // with logAppend, the timestamp delta that every record gets
	last := b.LastOffsetDelta()
	count := int32(0)
	changed := holes
	var value [2 * binary.MaxVarintLen32]byte
	err := r.rebuild(b, func(rec *RecordView) error {
		if logAppend && rec.TimestampDelta != appended {
			rec.TimestampDelta = appended
			changed = true
		}
		var deltaValue []byte
		if holes {
			deltaValue = binary.AppendUvarint(value[:0], uint64(rec.OffsetDelta))
			deltaValue = binary.AppendUvarint(deltaValue, uint64(last))
			rec.OffsetDelta = count
		}
		count++
		r.appendRecord(rec, rec.Headers, deltaValue)
		return nil
	})
	if err != nil {
		return nil, err
	}

	var out Batch
	if changed {
		out, err = r.finishBatch(b)
		if err != nil {
			return nil, err
		}
	} else {
		out = append(r.beginBatch(b, len(b)), b[BatchHeaderSize:]...)
	}
	out.putInt32(offLastOffsetDelta, count-1)
	out.putInt64(offBaseTimestamp, base)
	out.setAttributes(b.Attributes() &^ attrLogAppendTime)
	out.renewCRC()
	return out, nil
}

// Undensify works like the function [Undensify].
func (r *Recoder) Undensify(b Batch, v int64, epoch int32, logAppend bool) (Batch, error) {
	switch {
	case !b.CheckCRC():
		return nil, ErrCRC
	case b.NumRecords() == 0:
		return HoleBatch(v, v+int64(b.LastOffsetDelta())+1, epoch), nil
	}
	previous, last := int32(-1), int32(-1)
	err := r.rebuild(b, func(rec *RecordView) error {
		// A LogAppendTime batch has one timestamp for all its records. If the records' times differ, the mirror has merged several such
		// batches. The result then keeps the type CreateTime until ByAppendTime splits it.
		logAppend = logAppend && b.Timestamp(*rec) == b.MaxTimestamp()
		headers, delta, l, err := rec.splitDeltaHeader()
		if err != nil {
			return err
		}
		if delta <= previous || (last >= 0 && l != last) {
			return fmt.Errorf("%w: %s: (%d, %d) after (%d, %d)", ErrCorruptBatch, DeltaHeader, delta, l, previous, last)
		}
		previous, last = delta, l
		rec.OffsetDelta = delta
		rec.NumHeaders--
		r.appendRecord(rec, headers, nil)
		return nil
	})
	if err != nil {
		return nil, err
	}
	out, err := r.finishBatch(b)
	if err != nil {
		return nil, err
	}
	out.putInt32(offLastOffsetDelta, last)
	if logAppend {
		out.setAttributes(out.Attributes() | attrLogAppendTime)
	}
	out.putProducer(-1, -1, -1)
	out.SetBase(v, epoch)
	out.renewCRC()
	return out, nil
}

// VirtualCount works like the function [VirtualCount].
func (r *Recoder) VirtualCount(b Batch) (int64, error) {
	switch {
	case !b.CheckCRC():
		return 0, ErrCRC
	case b.NumRecords() == 0:
		return int64(b.LastOffsetDelta()) + 1, nil
	}
	count := int64(0)
	err := r.forEachRecord(b, func(rec *RecordView) error {
		_, _, last, err := rec.splitDeltaHeader()
		if err != nil {
			return err
		}
		count = int64(last) + 1
		return errStop // all records hold the same value
	})
	return count, err
}

// Records works like the function [Records].
func (r *Recoder) Records(b Batch, f func(RecordView) bool) error {
	return r.forEachRecord(b, func(rec *RecordView) error {
		if f(*rec) {
			return nil
		}
		return errStop
	})
}

// errStop makes Recoder.forEachRecord return early without an error.
var errStop = errors.New("stop")

// plainRecords returns b's records without compression. The result is valid until r decompresses another batch.
func (r *Recoder) plainRecords(b Batch) ([]byte, error) {
	if b.Codec() == CodecNone {
		return b[BatchHeaderSize:], nil
	}
	plain, err := r.codecs.decompress(r.plain[:0], b.Codec(), b[BatchHeaderSize:])
	if err != nil {
		return nil, err
	}
	if cap(plain) <= keepScratch {
		r.plain = plain
	}
	return plain, nil
}

// forEachRecord decompresses b's records, and calls f for each of them.
func (r *Recoder) forEachRecord(b Batch, f func(*RecordView) error) error {
	data, err := r.plainRecords(b)
	if err != nil {
		return err
	}
	if err := eachRecord(data, b.NumRecords(), b.LastOffsetDelta(), f); !errors.Is(err, errStop) {
		return err
	}
	return nil
}

// rebuild calls f for each record of b. f builds new records with appendRecord, and finishBatch then turns them into a batch.
func (r *Recoder) rebuild(b Batch, f func(*RecordView) error) error {
	r.records = r.records[:0]
	return r.forEachRecord(b, f)
}

// appendRecord appends rec with the given encoded headers. Unless deltaValue is nil, it adds one more record header with that value. This
// header (DeltaHeader) preserves the record's offset on the source.
func (r *Recoder) appendRecord(rec *RecordView, headers, deltaValue []byte) {
	numHeaders := int64(rec.NumHeaders)
	size := 1 + varintSize(rec.TimestampDelta) + varintSize(int64(rec.OffsetDelta)) + len(rec.keyValue) + len(headers)
	if deltaValue != nil {
		numHeaders++
		size += 1 + len(DeltaHeader) + 1 + len(deltaValue) // both lengths are below 64
	}
	size += varintSize(numHeaders)

	dst := binary.AppendVarint(r.records, int64(size))
	dst = append(dst, byte(rec.Attributes))
	dst = binary.AppendVarint(dst, rec.TimestampDelta)
	dst = binary.AppendVarint(dst, int64(rec.OffsetDelta))
	dst = append(dst, rec.keyValue...)
	dst = binary.AppendVarint(dst, numHeaders)
	dst = append(dst, headers...)
	if deltaValue != nil {
		dst = binary.AppendVarint(dst, int64(len(DeltaHeader)))
		dst = append(dst, DeltaHeader...)
		dst = binary.AppendVarint(dst, int64(len(deltaValue)))
		dst = append(dst, deltaValue...)
	}
	r.records = dst
}

// finishBatch makes a batch from b's header and the records that were built, compressed with b's codec. The caller then sets the header
// fields that differ, and calls renewCRC.
func (r *Recoder) finishBatch(b Batch) (Batch, error) {
	records := r.records
	if cap(records) > keepScratch {
		r.records = nil
	}
	dst := r.beginBatch(b, BatchHeaderSize+len(records)/b.compressionRatio()+64)
	dst, err := r.codecs.compress(dst, b.Codec(), records)
	if err != nil {
		return nil, err
	}
	if len(dst) > math.MaxInt32 {
		return nil, fmt.Errorf("%w: %d bytes", ErrTooLarge, len(dst))
	}
	out := Batch(dst)
	out.putInt32(offLength, int32(len(dst)-sizePrefix))
	return out, nil
}

// beginBatch allocates a result of n bytes and copies b's header into it.
func (r *Recoder) beginBatch(b Batch, n int) []byte {
	if r.Alloc == nil {
		return append(make([]byte, 0, n), b[:BatchHeaderSize]...)
	}
	return append(r.Alloc(n), b[:BatchHeaderSize]...)
}

// compressionRatio returns a guess of the batch's compression ratio.
func (b Batch) compressionRatio() int {
	if b.Codec() == CodecNone {
		return 1
	}
	return 2
}

// renewCRC recomputes the CRC. The caller must have checked the CRCs of the batches from which b was made.
func (b Batch) renewCRC() { b.putCRC(crc32.Checksum(b[offAttributes:], crcTable)) }

// splitDeltaHeader parses the header that Densify has appended to the record (DeltaHeader). It returns the record's other headers, the
// record's offset delta on the source, and the lastOffsetDelta of the source's batch.
func (r *RecordView) splitDeltaHeader() (headers []byte, delta, last int32, err error) {
	in := recordReader{b: r.Headers}
	var key, value []byte
	for range r.NumHeaders {
		headers = r.Headers[:len(r.Headers)-len(in.b)]
		key, value = in.header()
	}
	if string(key) != DeltaHeader {
		return nil, 0, 0, fmt.Errorf("%w: the last header of a renumbered record is %q, not %q", ErrCorruptBatch, key, DeltaHeader)
	}
	in = recordReader{b: value}
	d := in.uvarint(binary.MaxVarintLen32)
	l := in.uvarint(binary.MaxVarintLen32)
	if in.failed || len(in.b) != 0 || d > l || l > math.MaxInt32 {
		return nil, 0, 0, fmt.Errorf("%w: %s: %x", ErrCorruptBatch, DeltaHeader, value)
	}
	return headers, int32(d), int32(l), nil
}
