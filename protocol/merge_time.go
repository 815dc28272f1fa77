package protocol

// A batch with LogAppendTime has one time for all its records, so a merged one can't be shown as it is stored. Its records keep
// the times of their own batches, and readers get one batch for each time.

// PrecedesAppended reports whether [Recoder.MergeSparseAs] can merge two batches that both have LogAppendTime. [Batch.Precedes] answers
// that for batches without it. The mirror flags the merged batch as log-append-time, so that readers get that type back.
func (b Batch) PrecedesAppended(next Batch) bool {
	if !b.LogAppendTime() || !next.LogAppendTime() {
		return false
	}
	// The second batch must lie after the first, and neither may be a control batch, be empty or have a delete horizon.
	return b.NextOffset() <= next.BaseOffset() && b.rewritable() && next.rewritable()
}

// ByAppendTime takes a result of Undensify with logAppend. If its records have different times, it returns a batch with
// LogAppendTime for each, one after the other, but for those that end at or below offset from. Otherwise it returns b.
func (r *Recoder) ByAppendTime(b Batch, from int64) ([]byte, error) {
	if b.LogAppendTime() || b.NumRecords() == 0 {
		return b, nil
	}
	var all []byte
	err := r.EachAppendTime(b, from, func(one Batch) bool {
		all = append(all, one...)
		return true
	})
	return all, err
}

// EachAppendTime calls f with a new batch with LogAppendTime for each time of b's records, until f returns false. It leaves
// out those that end at or below offset from. f must not use r.
func (r *Recoder) EachAppendTime(b Batch, from int64, f func(Batch) bool) error {
	more := true
	var first, last, count int32
	var at int64
	flush := func(last int32) error {
		defer func() {
			r.records = r.records[:0]
			count = 0
		}()
		if b.BaseOffset()+int64(last) < from {
			return nil
		}
		out, err := r.close(b)
		if err != nil {
			return err
		}
		out.putInt64(offBaseOffset, b.BaseOffset()+int64(first))
		out.putInt32(offLastOffsetDelta, last-first)
		out.putInt32(offNumRecords, count)
		out.putInt64(offMaxTimestamp, at)
		out.setAttributes(out.Attributes() | attrLogAppendTime)
		out.renewCRC()
		more = f(out)
		return nil
	}
	err := r.rebuild(b, func(rec *RecordView) error {
		if count > 0 && b.Timestamp(*rec) != at {
			if err := flush(last); err != nil {
				return err
			}
			if !more {
				return errStop
			}
		}
		if count == 0 {
			at = b.Timestamp(*rec)
			first = rec.OffsetDelta
		}
		last = rec.OffsetDelta
		rec.OffsetDelta -= first
		count++
		r.appendRecord(rec, rec.Headers, nil)
		return nil
	})
	if err == nil && count > 0 {
		err = flush(b.LastOffsetDelta())
	}
	return err
}
