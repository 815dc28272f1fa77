package protocol

import (
	"fmt"
	"math"

	"github.com/klauspost/compress/zstd"
)

// Thin returns b without the records for which keep returns false, as Kafka's cleaner would leave it. The remaining records keep their
// offsets and timestamps, and the batch covers the same offsets. Thin returns b itself if all records stay, and nil if none does. The
// errors are those of [Densify].
func (r *Recoder) Thin(b Batch, keep func(RecordView) bool) (Batch, error) {
	switch {
	case b.IsControl():
		return nil, ErrControlBatch
	case !b.CheckCRC():
		return nil, ErrCRC
	}
	count := int32(0)
	err := r.rebuild(b, func(rec *RecordView) error {
		if keep(*rec) {
			count++
			r.appendRecord(rec, rec.Headers, nil)
		}
		return nil
	})
	switch {
	case err != nil || count == 0:
		return nil, err
	case count == b.NumRecords():
		return b, nil
	}
	out, err := r.finishBatch(b)
	if err != nil {
		return nil, err
	}
	out.putInt32(offNumRecords, count)
	out.renewCRC()
	return out, nil
}

// Slice returns the part of b with the offsets [from, to), which must lie within b. The records keep their offsets and timestamps. Slice
// returns nil if that part has no record. The errors are those of [Densify].
func (r *Recoder) Slice(b Batch, from, to int64) (Batch, error) {
	base := b.BaseOffset()
	switch {
	case b.IsControl():
		return nil, ErrControlBatch
	case !b.CheckCRC():
		return nil, ErrCRC
	case from < base || to > b.NextOffset():
		return nil, fmt.Errorf("%w: the batch at offset %d does not cover %d to %d", ErrCorruptBatch, base, from, to-1)
	}
	count, latest := int32(0), int64(-1)
	err := r.rebuild(b, func(rec *RecordView) error {
		if at := base + int64(rec.OffsetDelta); from <= at && at < to {
			count++
			latest = max(latest, b.Timestamp(*rec))
			rec.OffsetDelta = int32(at - from)
			r.appendRecord(rec, rec.Headers, nil)
		}
		return nil
	})
	if err != nil || count == 0 {
		return nil, err
	}
	out, err := r.finishBatch(b)
	if err != nil {
		return nil, err
	}
	out.SetBase(from, b.PartitionLeaderEpoch())
	out.putInt32(offLastOffsetDelta, int32(to-from-1))
	out.putInt32(offNumRecords, count)
	out.putInt64(offMaxTimestamp, latest)
	out.renewCRC()
	return out, nil
}

// PlainSize returns the size that b would have without compression. Its errors are ErrCorruptBatch, ErrCodec and ErrTooLarge.
func (r *Recoder) PlainSize(b Batch) (int, error) {
	records, err := r.plainRecords(b)
	if err != nil {
		return 0, err
	}
	return BatchHeaderSize + len(records), nil
}

// DeclaredPlainSize returns the size of b without compression if b uses zstd and declares that size, as merged batches do. Otherwise it
// returns 0. It decompresses nothing.
func (b Batch) DeclaredPlainSize() int {
	var h zstd.Header
	if b.Codec() != CodecZstd || h.Decode(b[BatchHeaderSize:]) != nil || !h.HasFCS {
		return 0
	}
	return BatchHeaderSize + int(min(h.FrameContentSize, math.MaxInt32-BatchHeaderSize))
}
