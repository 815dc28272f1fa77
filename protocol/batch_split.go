package protocol

import (
	"errors"
	"math"
)

// Runs splits a batch at its holes, and calls f with one batch for each run of consecutive records at or after offset from. Each new batch
// has its first record's offset as its base offset. Unlike Densify, Runs adds no header to the records. If b needs no change, f gets b
// itself. If b is empty, f is not called. f must not use r. The errors are those of [Densify].
func (r *Recoder) Runs(b Batch, from int64, f func(Batch) error) error {
	switch {
	case !b.CheckCRC():
		return ErrCRC
	case b.NumRecords() == 0:
		return nil
	case !b.HasHoles() && from <= b.BaseOffset():
		return f(b)
	}
	var first, count int32
	var newest int64
	flush := func() error {
		out, err := r.finishPart(b, first, first+count-1, count, newest)
		if err != nil {
			return err
		}
		r.records = r.records[:0]
		count = 0
		return f(out)
	}
	err := r.rebuild(b, func(rec *RecordView) error {
		if b.BaseOffset()+int64(rec.OffsetDelta) < from {
			return nil
		}
		if count > 0 && rec.OffsetDelta != first+count {
			if err := flush(); err != nil {
				return err
			}
		}
		if count == 0 {
			first, newest = rec.OffsetDelta, math.MinInt64
		}
		newest = max(newest, b.Timestamp(*rec))
		rec.OffsetDelta = count
		count++
		r.appendRecord(rec, rec.Headers, nil)
		return nil
	})
	if err != nil || count == 0 {
		return err
	}
	return flush()
}

// Parts splits b into batches that have at most the given number of bytes without compression, or only one record. It calls f with each
// part until f returns false. The first part begins with the first record at or after offset from, and the last ends where b ends. If only
// a hole follows from, f gets b's last record, so that the part is not empty. b must have a record, and f must not use r. The errors are
// those of [Densify].
func (r *Recoder) Parts(b Batch, from int64, bytes int, f func(Batch) bool) error {
	if !b.CheckCRC() {
		return ErrCRC
	}
	var first, count int32
	var newest int64
	flush := func(end int32) error {
		out, err := r.finishPart(b, first, end-1, count, newest)
		if err != nil {
			return err
		}
		if !f(out) {
			return errStop
		}
		return nil
	}
	// begin makes rec the first record of a new part.
	begin := func(rec RecordView) {
		first = rec.OffsetDelta
		count = 1
		newest = b.Timestamp(rec)
		rec.OffsetDelta = 0
		r.records = r.records[:0]
		r.appendRecord(&rec, rec.Headers, nil)
	}
	stopped := false
	err := r.rebuild(b, func(rec *RecordView) error {
		if count == 0 || b.BaseOffset()+int64(first) < from {
			begin(*rec) // A record below from is kept only until another follows.
			return nil
		}
		before := len(r.records)
		moved := *rec
		moved.OffsetDelta -= first
		r.appendRecord(&moved, rec.Headers, nil)
		if BatchHeaderSize+len(r.records) <= bytes {
			count++
			newest = max(newest, b.Timestamp(*rec))
			return nil
		}
		r.records = r.records[:before]
		err := flush(rec.OffsetDelta)
		stopped = err != nil
		begin(*rec)
		return err
	})
	if err != nil || stopped || count == 0 {
		return err
	}
	if err := flush(b.LastOffsetDelta() + 1); !errors.Is(err, errStop) {
		return err
	}
	return nil
}

// finishPart makes a batch from the count records that were built. It covers the offset deltas first to last of b, and newest is its
// highest timestamp.
func (r *Recoder) finishPart(b Batch, first, last, count int32, newest int64) (Batch, error) {
	out, err := r.finishBatch(b)
	if err != nil {
		return nil, err
	}
	out.putInt64(offBaseOffset, b.BaseOffset()+int64(first))
	out.putInt32(offLastOffsetDelta, last-first)
	out.putInt32(offNumRecords, count)
	out.putInt64(offMaxTimestamp, newest)
	out.renewCRC()
	return out, nil
}
