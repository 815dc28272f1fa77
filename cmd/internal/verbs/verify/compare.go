package verify

import (
	"context"
	"errors"
	"fmt"
)

// comparison is one pass over a partition's records on the source and on the destination, which finds the first difference between them. It
// reads the records from two iterators, and does no I/O of its own.
type comparison struct {
	src, dst   *recordIterator
	epochs     epochRanges
	keys       *keyTable // nil if the topic is not compacted
	onProgress func(next int64)

	records           int64
	byBatch, byRecord int64
	skippedTo         int64 // the highest offset to which a log start offset has moved during the comparison, or 0
}

// run compares the records until it reaches their end or finds the first difference.
func (c *comparison) run(ctx context.Context) (*Difference, error) {
	for {
		d, more, err := c.next(ctx)
		var moved *startMovedError
		var corrupt *corruptError
		switch {
		case errors.As(err, &moved):
			c.src.skip(moved.start)
			c.dst.skip(moved.start)
			c.skippedTo = max(c.skippedTo, moved.start)
		case errors.As(err, &corrupt):
			return c.corruptBatch(corrupt), nil
		case err != nil:
			return nil, err
		case d != nil:
			return d, nil
		case !more:
			return nil, nil
		}
	}
}

// next compares one batch or one record.
func (c *comparison) next(ctx context.Context) (d *Difference, more bool, err error) {
	if err := errors.Join(c.src.loadBatch(ctx), c.dst.loadBatch(ctx)); err != nil {
		return nil, false, err
	}
	if c.src.hasUndecodedBatch() && c.dst.hasUndecodedBatch() {
		same, err := c.sameBatch()
		if same || err != nil {
			return nil, true, err
		}
	}
	fresh := c.dst.hasUndecodedBatch()
	s, err := c.src.peek(ctx)
	if err != nil {
		return nil, false, err
	}
	t, err := c.dst.peek(ctx)
	if err != nil {
		return nil, false, err
	}
	if fresh {
		c.byRecord++
	}
	switch {
	case s == nil && t == nil:
		return nil, false, nil
	case t == nil, s != nil && s.offset < t.offset:
		// Only the source has the record s: the destination's log has ended, or continues at a higher offset. That is a difference, unless
		// the topic is compacted. In a compacted topic, the destination's log cleaner may have removed s, so c.keys stores the key for a
		// later check.
		if c.keys == nil {
			return c.missingRecord(s, t), false, nil
		}
		err := c.keys.addOneSided(onSource, s)
		c.src.pop()
		return nil, true, err
	case s == nil, t.offset < s.offset:
		// Only the destination has the record t.
		if c.keys == nil {
			return c.extraRecord(s, t), false, nil
		}
		err := c.keys.addOneSided(onDestination, t)
		c.dst.pop()
		return nil, true, err
	}
	if kind, detail := s.firstDifference(t); kind != "" {
		return &Difference{Kind: kind, Offset: s.offset, Source: s.toRecord(t), Destination: t.toRecord(s), Detail: detail}, false, nil
	}
	if c.keys != nil {
		c.keys.addMatched(s)
	}
	c.records++
	c.epochs.add(s.epoch, s.offset, s.offset+1)
	next := s.offset + 1
	c.src.pop()
	c.dst.pop()
	c.reportProgress(next)
	return nil, true, nil
}

// sameBatch compares the two clusters' current batches as a whole. If they are equal, it advances both iterators past them.
func (c *comparison) sameBatch() (bool, error) {
	s, d := c.src.batch, c.dst.batch
	if s.BaseOffset() != d.BaseOffset() || c.src.epoch != c.dst.epoch {
		return false, nil // The batches begin at different offsets, or have different leader epochs.
	}
	if len(s) != len(d) || !s.SameContent(d) {
		return false, nil // The records may still be equal, so the caller compares them one by one.
	}
	if c.keys != nil && c.keys.hasUnmatched() {
		if err := c.src.decode(); err != nil {
			return false, err
		}
		for i := range c.src.recs {
			c.keys.addMatched(&c.src.recs[i])
		}
	}
	c.byBatch++
	c.records += int64(s.NumRecords())
	next := s.NextOffset()
	c.epochs.add(c.src.epoch, s.BaseOffset(), next)
	c.src.popBatch()
	c.dst.popBatch()
	c.reportProgress(next)
	return true, nil
}

func (c *comparison) reportProgress(next int64) {
	if c.onProgress != nil {
		c.onProgress(next)
	}
}

func (c *comparison) missingRecord(s, t *decodedRecord) *Difference {
	detail := "the destination has no later record either"
	if t != nil {
		detail = fmt.Sprintf("the destination goes on at offset %d", t.offset)
	}
	return &Difference{Kind: KindMissing, Offset: s.offset, Source: s.toRecord(nil), Detail: detail}
}

func (c *comparison) extraRecord(s, t *decodedRecord) *Difference {
	detail := "the source has no later record either"
	if s != nil {
		detail = fmt.Sprintf("the source goes on at offset %d", s.offset)
	}
	return &Difference{Kind: KindExtra, Offset: t.offset, Destination: t.toRecord(nil), Detail: detail}
}

// corruptBatch reports an unreadable batch as a difference, because consumers can't read it either. Batches with identical bytes are
// normally not decoded, so damage that is the same on both clusters is not reported.
func (c *comparison) corruptBatch(err *corruptError) *Difference {
	d := &Difference{Kind: KindCRC, Offset: err.base}
	side := "destination"
	if b := c.src.batch; b != nil && !c.src.decoded {
		// The error doesn't say which cluster's batch is damaged, and the report must not blame the wrong cluster. The source's batch is
		// the damaged one if it begins at the error's offset and can't be decoded.
		if b.BaseOffset() == err.base && c.src.decode() != nil {
			side = "source"
		}
	}
	d.Detail = fmt.Sprintf("the %s's batch can't be read: %v", side, err.err)
	return d
}

// epochRanges lists the leader epochs of the records that were found equal on both clusters, each with its range of offsets. The ranges are
// later checked against the clusters' OffsetForLeaderEpoch responses.
type epochRanges []epochRange

// epochRange is a leader epoch together with the offsets [First, End) of the compared records that have this epoch. It is used to check a
// cluster's OffsetForLeaderEpoch response.
type epochRange struct {
	Epoch int32 `json:"epoch"`
	First int64 `json:"first"`
	End   int64 `json:"end"`
}

func (e *epochRanges) add(epoch int32, first, end int64) {
	if n := len(*e); n > 0 && (*e)[n-1].Epoch == epoch {
		(*e)[n-1].End = end
		return
	}
	*e = append(*e, epochRange{epoch, first, end})
}
