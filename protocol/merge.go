package protocol

import (
	"encoding/binary"
	"fmt"
	"math"
	"slices"
)

// A small batch costs brokers and readers as much overhead as a large one, so the mirror can merge neighbouring batches. The records keep
// all their bytes except the offset delta and the timestamp delta. The boundaries between the batches are lost.

// These are the limits of a batch that the mirror merges.
const (
	// MaxMergedBytes is librdkafka's default limit for a batch that it sends. The Java producer's and the brokers' are a little higher.
	MaxMergedBytes = 1_000_000
	// MaxMergedPlainBytes limits the size without compression. The lowest default limit of a consumer is librdkafka's, 100 MB.
	MaxMergedPlainBytes = 16 << 20
)

// MergesWith reports, from the headers alone, whether Merge can append next to b. next must begin where b ends and use
// the same codec. Both must be acceptable to a broker as they are, and neither may have a delete horizon.
func (b Batch) MergesWith(next Batch) bool {
	return b.Codec() == next.Codec() && b.Adjoins(next)
}

// Adjoins is like [Batch.MergesWith], but allows different codecs, as [Recoder.MergeAs] does.
func (b Batch) Adjoins(next Batch) bool {
	return b.NextOffset() == next.BaseOffset() && b.mergeable() && next.mergeable()
}

// commonCodec returns the codec of the batches, or an error if they don't all have the same codec.
func commonCodec(list []Batch) (Codec, error) {
	if len(list) == 0 {
		return 0, ErrEmptyBatch
	}
	for _, b := range list {
		if b.Codec() != list[0].Codec() {
			return 0, fmt.Errorf("%w: the batch at offset %d has another codec than the one at %d",
				ErrCorruptBatch, b.BaseOffset(), list[0].BaseOffset())
		}
	}
	return list[0].Codec(), nil
}

// withCodec returns b itself if it has the given codec, and otherwise a copy of b's header with that codec.
func (b Batch) withCodec(codec Codec) Batch {
	if b.Codec() == codec {
		return b
	}
	h := slices.Clone(b[:BatchHeaderSize])
	h.setAttributes(h.Attributes()&^attrCodec | int16(codec))
	return h
}

func (b Batch) mergeable() bool { return b.producible() == nil && !b.HasDeleteHorizon() }

// Merge joins batches into one. MergesWith must hold for each pair of neighbours. The result has the first batch's base
// offset, base timestamp, codec, leader epoch and producer fields. It is not transactional, has a new CRC, and shares
// no memory with the input.
//
// Merge checks each CRC and returns ErrCRC, so that a corrupt batch never gets a valid CRC. Its other errors are
// ErrCorruptBatch, ErrCodec and ErrTooLarge.
func (r *Recoder) Merge(list []Batch) (Batch, error) {
	codec, err := commonCodec(list)
	if err != nil {
		return nil, err
	}
	return r.MergeAs(codec, list)
}

// MergeAs joins batches into one, like [Recoder.Merge], but compresses the result with the given codec. The input batches may have
// different codecs ([Batch.Adjoins]).
func (r *Recoder) MergeAs(codec Codec, list []Batch) (Batch, error) {
	if len(list) == 0 {
		return nil, ErrEmptyBatch
	}
	first := list[0].withCodec(codec)
	size, plain := 0, codec == CodecNone
	for i, b := range list {
		// The merged records are numbered consecutively, so a gap between two batches would give records wrong offsets. Each batch, even a
		// single one, must also be acceptable to a broker as it is, and must have no delete horizon.
		follows := i == 0 || list[i-1].Adjoins(b)
		if !follows || !b.mergeable() {
			return nil, fmt.Errorf("%w: the batch at offset %d can't be joined to the one at %d",
				ErrCorruptBatch, b.BaseOffset(), first.BaseOffset())
		}
		size += b.Size()
	}
	if size > math.MaxInt32/2 {
		return nil, fmt.Errorf("%w: %d bytes", ErrTooLarge, size)
	}
	var dst []byte
	if plain {
		// Each record's deltas grow by a few bytes at most.
		dst = r.beginBatch(first, size+size/32+BatchHeaderSize)
	} else {
		dst = r.records[:0]
	}
	offset := int32(0)
	latest := first.MaxTimestamp()
	for _, b := range list {
		if !b.CheckCRC() {
			// The CRC is checked here, just before the records are read, so that they are still in the processor's cache.
			return nil, fmt.Errorf("%w: at offset %d", ErrCRC, b.BaseOffset())
		}
		data, err := r.plainRecords(b)
		if err != nil {
			return nil, err
		}
		dst, err = appendShifted(dst, data, b.NumRecords(), b.BaseTimestamp()-first.BaseTimestamp(), offset)
		if err != nil {
			return nil, fmt.Errorf("batch at offset %d: %w", b.BaseOffset(), err)
		}
		if len(dst) > r.codecs.maxOut {
			return nil, fmt.Errorf("%w: the joined batches have more than %d bytes of records", ErrTooLarge, r.codecs.maxOut)
		}
		offset += b.NumRecords()
		latest = max(latest, b.MaxTimestamp())
	}
	out := Batch(dst)
	if plain {
		out.putInt32(offLength, int32(len(dst)-sizePrefix))
	} else {
		r.records = dst
		var err error
		out, err = r.finishBatch(first)
		if err != nil {
			return nil, err
		}
	}
	out.finishMerge(offset, latest)
	return out, nil
}

// finishMerge completes the header of a merged batch of n records. b starts out with the first input batch's header.
func (b Batch) finishMerge(n int32, latest int64) {
	b.setAttributes(b.Attributes() &^ (attrTransactional | attrLogAppendTime))
	b.putInt32(offLastOffsetDelta, n-1)
	b.putInt32(offNumRecords, n)
	b.putInt64(offMaxTimestamp, latest)
	b.renewCRC()
}

// JoinsWith reports, from the headers alone, whether MergeSparse can append next to b. next must lie after b and use
// the same codec, but holes in and between them are allowed. Neither may be a control batch, be empty, use
// LogAppendTime or have a delete horizon.
func (b Batch) JoinsWith(next Batch) bool {
	return b.Codec() == next.Codec() && b.Precedes(next)
}

// Precedes reports, from the headers alone, whether [Recoder.MergeSparseAs] can append next to b. next must lie after b, but holes and
// different codecs are allowed. Neither batch may be a control batch, be empty, use LogAppendTime or have a delete horizon.
func (b Batch) Precedes(next Batch) bool {
	return b.NextOffset() <= next.BaseOffset() && b.sparseMergeable() && next.sparseMergeable()
}

func (b Batch) sparseMergeable() bool { return b.rewritable() && !b.LogAppendTime() }

func (b Batch) rewritable() bool {
	return !b.IsControl() && b.NumRecords() > 0 && !b.HasDeleteHorizon()
}

// MergeSparse joins batches into one, and allows holes in and between them. [Batch.JoinsWith] must hold for each pair of neighbours. The
// result's records are numbered consecutively. Each record gets a header with its original offset, in the same format as with [Densify].
func (r *Recoder) MergeSparse(list []Batch) (Batch, error) {
	codec, err := commonCodec(list)
	if err != nil {
		return nil, err
	}
	return r.MergeSparseAs(codec, list)
}

// MergeSparseAs joins batches into one despite holes, like [Recoder.MergeSparse], but compresses the result with the given codec. The input
// batches may have different codecs. Either none of them has LogAppendTime ([Batch.Precedes]), or all of them have
// ([Batch.PrecedesAppended]).
func (r *Recoder) MergeSparseAs(codec Codec, list []Batch) (Batch, error) {
	if len(list) == 0 {
		return nil, ErrEmptyBatch
	}
	first := list[0].withCodec(codec)
	offsetCount := list[len(list)-1].NextOffset() - first.BaseOffset()
	if offsetCount > math.MaxInt32 {
		return nil, fmt.Errorf("%w: %d offsets in one batch", ErrTooLarge, offsetCount)
	}
	latest := first.MaxTimestamp()
	count := int32(0)
	var value [2 * binary.MaxVarintLen32]byte
	records := r.records[:0]
	for i, b := range list {
		if !fitsSparse(list, i) {
			return nil, fmt.Errorf("%w: the batch at offset %d can't be joined to the one at %d",
				ErrCorruptBatch, b.BaseOffset(), first.BaseOffset())
		}
		if !b.CheckCRC() {
			return nil, fmt.Errorf("%w: at offset %d", ErrCRC, b.BaseOffset())
		}
		timestampShift := b.BaseTimestamp() - first.BaseTimestamp()
		offsetShift := int32(b.BaseOffset() - first.BaseOffset())
		r.records = records
		err := r.forEachRecord(b, func(rec *RecordView) error {
			deltaValue := binary.AppendUvarint(value[:0], uint64(offsetShift+rec.OffsetDelta))
			deltaValue = binary.AppendUvarint(deltaValue, uint64(offsetCount-1))
			rec.TimestampDelta += timestampShift
			if b.LogAppendTime() {
				rec.TimestampDelta = b.MaxTimestamp() - first.BaseTimestamp()
			}
			rec.OffsetDelta = count
			count++
			r.appendRecord(rec, rec.Headers, deltaValue)
			return nil
		})
		if err != nil {
			return nil, fmt.Errorf("batch at offset %d: %w", b.BaseOffset(), err)
		}
		records = r.records
		if len(records) > r.codecs.maxOut {
			return nil, fmt.Errorf("%w: the joined batches have more than %d bytes of records", ErrTooLarge, r.codecs.maxOut)
		}
		latest = max(latest, b.MaxTimestamp())
	}
	out, err := r.finishBatch(first)
	if err != nil {
		return nil, err
	}
	out.finishMerge(count, latest)
	return out, nil
}

// fitsSparse reports whether MergeSparseAs, which merges batches despite gaps in their offsets, accepts list[i].
func fitsSparse(list []Batch, i int) bool {
	b := list[i]
	switch {
	case i > 0 && !list[i-1].Precedes(b) && !list[i-1].PrecedesAppended(b):
		// The batch can't follow the previous batch. Their offsets overlap, or only one of the two has LogAppendTime, or one of them is a
		// control batch, is empty or has a delete horizon.
		return false
	case !b.rewritable():
		// The batch is a control batch, is empty, or has a delete horizon. A merged batch could not preserve any of that.
		return false
	case b.LogAppendTime() && len(list) == 1:
		// There is nothing to merge. A single batch with LogAppendTime must be converted with [Recoder.Densify].
		return false
	}
	return true
}

// appendShifted appends the n records in data to dst, and shifts their deltas. Each timestamp delta grows by ms milliseconds, and each
// offset delta by the value of offset. The offset deltas in data must be 0, 1, 2 ….
func appendShifted(dst, data []byte, n int32, ms int64, offset int32) ([]byte, error) {
	in := recordReader{b: data}
	for i := range n {
		size := in.varint()
		if in.failed || size < minRecordSize-1 || int(size) > len(in.b) {
			return nil, fmt.Errorf("%w: record %d of %d does not fit", ErrCorruptBatch, i, n)
		}
		body := recordReader{b: in.take(int(size))}
		attributes := body.byte()
		delta := body.varlong() + ms
		if at := body.varint(); body.failed || at != i {
			return nil, fmt.Errorf("%w: record %d of %d has offset delta %d", ErrCorruptBatch, i, n, at)
		}
		dst = binary.AppendVarint(dst, int64(1+varintSize(delta)+varintSize(int64(offset+i))+len(body.b)))
		dst = append(dst, attributes)
		dst = binary.AppendVarint(dst, delta)
		dst = binary.AppendVarint(dst, int64(offset+i))
		dst = append(dst, body.b...)
	}
	if len(in.b) != 0 {
		return nil, fmt.Errorf("%w: %d bytes behind the last record", ErrCorruptBatch, len(in.b))
	}
	return dst, nil
}
