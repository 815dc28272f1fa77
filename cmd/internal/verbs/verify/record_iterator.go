package verify

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/lockstep-kafka/lockstep/protocol"
)

// stream is a partition of one side, batch by batch.
type stream interface {
	// next returns the next batch whose records a consumer would see, without the producer's header fields. It returns
	// io.EOF at the end.
	next(ctx context.Context) (protocol.Batch, error)
	// skip moves forward to an offset.
	skip(offset int64)
	close()
}

// movedError means that retention or DeleteRecords has moved the log's start past the position.
type movedError struct{ start int64 }

func (e *movedError) Error() string { return fmt.Sprintf("the log begins at %d now", e.start) }

// walker iterates over one side's records in [from, to), by whole batches where possible.
type walker struct {
	in       stream
	from, to int64
	rc       *protocol.Recoder
	epoch    int32 // of the last batch

	batch   protocol.Batch // nil: ask for the next one
	end     bool
	decoded bool
	recs    []rec // of batch, in [from, to)
	at      int   // the next of them
}

func newWalker(in stream, from, to int64) *walker {
	return &walker{in: in, from: from, to: to, rc: protocol.NewRecoder(protocol.DefaultMaxOut), epoch: -1}
}

// fill sets batch to the batch with the next record, or to nil at the end. It decodes a batch at once if that reaches
// outside [from, to).
func (w *walker) fill(ctx context.Context) error {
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
		} else { // written before brokers knew leader epochs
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

// corruptError means that a batch can't be decoded.
type corruptError struct {
	base int64
	err  error
}

func (e *corruptError) Error() string { return fmt.Sprintf("batch at offset %d: %v", e.base, e.err) }
func (e *corruptError) Unwrap() error { return e.err }

func (w *walker) decode() error {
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
			w.recs = append(w.recs, rec{offset: o, epoch: w.epoch, time: b.Timestamp(v), logAppend: b.LogAppendTime(), view: v})
		}
		return true
	})
	if err != nil {
		return &corruptError{b.BaseOffset(), err}
	}
	w.decoded = true
	return nil
}

// whole reports whether the walker has a batch that it has not decoded yet.
func (w *walker) whole() bool { return w.batch != nil && !w.decoded }

// record returns the next record, or nil at the end.
func (w *walker) record(ctx context.Context) (*rec, error) {
	for {
		if err := w.fill(ctx); err != nil || w.batch == nil {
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

// drop goes past the whole batch.
func (w *walker) drop() { w.batch = nil }

// pop goes past the next record.
func (w *walker) pop() {
	w.at++
	if w.at == len(w.recs) {
		w.batch = nil
	}
}

// skip skips the records below an offset.
func (w *walker) skip(offset int64) {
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
			// The batch now reaches below from, so decode it as fill would.
			if err := w.decode(); err != nil {
				return // the next use of the batch meets it again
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
