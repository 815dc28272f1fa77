package protocol

// A batch with LogAppendTime has one timestamp for all its records. When the mirror merges such batches, each record keeps the timestamp of
// its original batch. The merged batch then has several timestamps, so the proxy must split it again. Consumers get one batch for each
// timestamp.

// PrecedesAppended reports whether [Recoder.MergeSparseAs] can merge two batches that both have LogAppendTime. For batches without
// LogAppendTime, use [Batch.Precedes]. The mirror flags the merged batch as log-append-time, so that consumers get that timestamp type
// back.
func (b Batch) PrecedesAppended(next Batch) bool {
	if !b.LogAppendTime() || !next.LogAppendTime() {
		return false
	}
	// The second batch must lie after the first, and neither may be a control batch, be empty or have a delete horizon.
	return b.NextOffset() <= next.BaseOffset() && b.rewritable() && next.rewritable()
}

// ByAppendTime splits a batch into which the mirror has merged several LogAppendTime batches. It returns one LogAppendTime batch for each
// timestamp of b's records. The parameter from is the first offset that the reader wants, and batches that lie wholly below it are omitted.
// If all records have the same timestamp, the result is b.
//
// The caller must first restore b's source offsets, by calling [Undensify] with logAppend set.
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

// EachAppendTime splits b into one new batch with LogAppendTime for each timestamp of its records, and calls f with each batch until f
// returns false. It omits the batches that end at or below offset from. f must not use r.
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
		out, err := r.finishBatch(b)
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
