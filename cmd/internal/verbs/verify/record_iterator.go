package verify

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/lockstep-kafka/lockstep/protocol"
)

// batchStream reads a partition from one cluster, batch by batch, so that it can be compared with the other cluster.
type batchStream interface {
	// next returns the next batch whose records a consumer would see, without the producer's header fields. It returns
	// io.EOF at the end.
	next(ctx context.Context) (protocol.Batch, error)
	// skip moves forward to an offset.
	skip(offset int64)
	close()
}

// startMovedError means that retention or DeleteRecords has moved a partition's log start offset past the offset that was being read. It
// holds the new start offset, from which the comparison can continue.
type startMovedError struct{ start int64 }

func (e *startMovedError) Error() string { return fmt.Sprintf("the log begins at %d now", e.start) }

// recordIterator iterates over a partition's records on one cluster, within a range of offsets. It decodes a batch only when necessary, so
// that equal batches can be compared as a whole.
type recordIterator struct {
	in       batchStream
	from, to int64
	rc       *protocol.Recoder
	epoch    int32 // the leader epoch of the most recent batch

	batch   protocol.Batch // the current batch, or nil if the next batch must be loaded
	end     bool
	decoded bool
	recs    []decodedRecord // the current batch's records that lie in [from, to)
	at      int             // the index of the next record in recs
}

func newRecordIterator(in batchStream, from, to int64) *recordIterator {
	return &recordIterator{in: in, from: from, to: to, rc: protocol.NewRecoder(protocol.DefaultMaxOut), epoch: -1}
}

// loadBatch sets w.batch to the batch with the next record, or to nil at the end. If the batch extends outside [from, to), loadBatch
// decodes it at once.
func (w *recordIterator) loadBatch(ctx context.Context) error {
	for w.batch == nil && !w.end {
		b, err := w.in.next(ctx)
		switch {
		case errors.Is(err, io.EOF):
			w.end = true
			return nil
		case err != nil:
			return err
		case b.BaseOffset() >= w.to:
			w.end = true
			return nil
		case b.NextOffset() <= w.from:
			continue
		}
		if e := b.PartitionLeaderEpoch(); e >= 0 {
			w.epoch = e
		} else { // the batch was written before Kafka had leader epochs
			w.epoch = max(w.epoch, 0)
		}
		w.batch = b
		w.decoded = false
		w.at = 0
		if b.BaseOffset() < w.from || b.NextOffset() > w.to {
			if err := w.decode(); err != nil {
				return err
			}
			if len(w.recs) == 0 {
				w.batch = nil
			}
		}
	}
	return nil
}

// corruptError means that a fetched batch has a wrong CRC or can't be decoded. The comparison reports such a batch as a difference.
type corruptError struct {
	base int64
	err  error
}

func (e *corruptError) Error() string { return fmt.Sprintf("batch at offset %d: %v", e.base, e.err) }
func (e *corruptError) Unwrap() error { return e.err }

func (w *recordIterator) decode() error {
	if w.decoded {
		return nil
	}
	b := w.batch
	if !b.CheckCRC() {
		return &corruptError{b.BaseOffset(), protocol.ErrCRC}
	}
	w.recs = w.recs[:0]
	err := w.rc.Records(b, func(v protocol.RecordView) bool {
		o := b.BaseOffset() + int64(v.OffsetDelta)
		if o >= w.from && o < w.to {
			w.recs = append(w.recs, decodedRecord{offset: o, epoch: w.epoch, time: b.Timestamp(v), logAppend: b.LogAppendTime(), view: v})
		}
		return true
	})
	if err != nil {
		return &corruptError{b.BaseOffset(), err}
	}
	w.decoded = true
	return nil
}

// hasUndecodedBatch reports whether the iterator has a current batch that it has not decoded yet.
func (w *recordIterator) hasUndecodedBatch() bool { return w.batch != nil && !w.decoded }

// peek returns the next record without advancing past it. It returns nil at the end.
func (w *recordIterator) peek(ctx context.Context) (*decodedRecord, error) {
	for {
		if err := w.loadBatch(ctx); err != nil || w.batch == nil {
			return nil, err
		}
		if err := w.decode(); err != nil {
			return nil, err
		}
		if w.at < len(w.recs) {
			return &w.recs[w.at], nil
		}
		w.batch = nil
	}
}

// popBatch advances past the whole current batch.
func (w *recordIterator) popBatch() { w.batch = nil }

// pop advances past the next record.
func (w *recordIterator) pop() {
	w.at++
	if w.at == len(w.recs) {
		w.batch = nil
	}
}

// skip skips the records below an offset.
func (w *recordIterator) skip(offset int64) {
	if offset <= w.from {
		return
	}
	w.from = offset
	if w.batch == nil {
		w.in.skip(offset)
		return
	}
	if w.batch.NextOffset() <= offset {
		w.batch = nil
		w.in.skip(offset)
		return
	}
	if !w.decoded {
		if w.batch.BaseOffset() < offset {
			// The new start offset lies inside the current batch, so the batch can't be compared as a whole. Decode it, which drops the
			// records below that offset.
			if err := w.decode(); err != nil {
				return // the next use of the batch returns the same error
			}
		}
		return
	}
	for w.at < len(w.recs) && w.recs[w.at].offset < offset {
		w.at++
	}
	if w.at == len(w.recs) {
		w.batch = nil
	}
}
