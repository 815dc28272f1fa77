package protocol

import "math"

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
		out, err := r.finishBatch(b)
		if err != nil {
			return err
		}
		out.putInt64(offBaseOffset, b.BaseOffset()+int64(first))
		out.putInt32(offLastOffsetDelta, count-1)
		out.putInt32(offNumRecords, count)
		out.putInt64(offMaxTimestamp, newest)
		out.renewCRC()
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
