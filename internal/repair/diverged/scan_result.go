package diverged

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/repair/writeback"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// scanResult holds the positions of a partition's visible and hidden batches, as a scan of the broker's log has found them. Its methods
// decide which hidden records have diverged. It is not safe for concurrent use.
type scanResult struct {
	log       *epoch.Log
	start     int64 // the log start offset that clients see
	compacted bool
	visible   visibleIndex
	hidden    []hiddenBatch
	history   *visibleHistory
	unknown   int // the number of batches for which the offsets that clients saw are unknown
	// onSource reports whether the source has the given record. The field is nil for a STOPPED partition, which no longer copies from a
	// source.
	onSource   func(context.Context, recordIdentity) (bool, error)
	incomplete error // the reason why some records could not be checked, and are left out
}

// errFarAhead ends a read when the next hidden batch is more than maxReadGap offsets ahead.
var errFarAhead = errors.New("far away")

const maxReadGap = 10_000 // in offsets

// recordIdentity identifies a record by the offset and leader epoch that clients saw, and by its content. It is used to recognise the same
// record in several batches, because the mirror may have written a record more than once.
type recordIdentity struct {
	v       int64
	epoch   int32
	content writeback.Content
}

// each passes every diverged record to a callback, in the order of the broker's log. Lockstep truncates diverged records by hiding them, so
// the method examines the hidden records. It skips a hidden record if clients can read the same record. It also skips the record if clients
// provably could read it until retention or compaction removed it.
func (f *scanResult) each(ctx context.Context, physical writeback.Log, each func(Record) error) error {
	seen := map[recordIdentity]bool{}
	records := func(d *hiddenBatch, b protocol.Batch) error {
		var commit int64
		if d.marker != nil {
			// The commit marker must lie after the batch. If the ledger doesn't say at which offset clients saw the marker, marker.v is the
			// broker's offset instead, which may be lower than the batch's end.
			commit = max(d.marker.v, d.vEnd)
		}
		return eachRestoredRecord(b, d.v, d.epoch, commit, func(r writeback.Record) error {
			if f.removedByCleanup(d, r.Offset) {
				return nil
			}
			id := recordIdentity{r.Offset, d.epoch, r.Content()}
			if shown, err := f.isVisible(ctx, physical, id.v, id.epoch, id.content); shown || seen[id] || err != nil {
				return err
			}
			seen[id] = true
			if !f.provenMissing(ctx, d, id) {
				return context.Cause(ctx)
			}
			return each(RecordOf(r, d.origin))
		})
	}
	// Hidden batches that lie close together are fetched in one read.
	for rest := f.hidden; len(rest) > 0; {
		err := physical.Batches(ctx, rest[0].p, rest[len(rest)-1].p+1, func(b protocol.Batch) error {
			for len(rest) > 0 && rest[0].p < b.BaseOffset() { // the log cleaner has removed the batch since the scan
				rest = rest[1:]
			}
			switch {
			case len(rest) == 0, rest[0].p-b.NextOffset() > maxReadGap:
				return errFarAhead
			case rest[0].p > b.BaseOffset():
				return nil
			}
			d := &rest[0]
			rest = rest[1:]
			return records(d, b)
		})
		if !errors.Is(err, errFarAhead) {
			return err
		}
	}
	return nil
}

// provenMissing reports whether there is evidence that the cluster which the clients use lacks a record. That cluster is the scanned one if
// the partition is STOPPED, and the source otherwise. The caller has checked that the record is not visible on the scanned cluster.
func (f *scanResult) provenMissing(ctx context.Context, d *hiddenBatch, id recordIdentity) bool {
	switch {
	case f.onSource == nil: // this cluster is the cluster in use
		return true
	case d.origin == Direct: // the record has never been on another cluster
		return true
	case id.v < f.visible.end():
		// The mirror has already copied the source's log beyond this offset. If the source had the record, the record would be visible
		// here.
		return true
	case f.truncatedAsUnshared(d, id.v):
		return true
	}
	// The mirror may be about to copy the record again, so look it up on the source.
	has, err := f.onSource(ctx, id)
	if err != nil {
		f.incomplete = fmt.Errorf("the copy is behind, and the source can't be asked: %w", err)
		return false
	}
	return !has
}

// truncatedAsUnshared reports whether a failback has truncated the record at offset v because the source's log ended before v. That proves
// that the source lacks the record.
//
// A truncation alone is no proof, because a failback may also truncate records that the source has. It does so when it replaces the whole
// log. It also does so when it must remove a whole transaction, and truncates from the transaction's first record (R7).
func (f *scanResult) truncatedAsUnshared(d *hiddenBatch, v int64) bool {
	truncation := f.history.state.Cut
	if d.origin != Native || d.earlier {
		// The record was not written by a client on this cluster (Native), or it belongs to a log that was replaced as a whole (earlier).
		return false
	}
	// The latest failback has truncated the log. From truncation.Same on, it did so because the source lacks the records. Below that
	// offset, both clusters had the same records, which were truncated only to remove a whole transaction. truncation is nil if the
	// failback's range is unknown.
	return truncation != nil && v >= truncation.Same
}

// removedByCleanup reports whether the record at offset v of the hidden batch d is only a duplicate, whose visible original retention or
// compaction has removed. Such a record has not diverged.
func (f *scanResult) removedByCleanup(d *hiddenBatch, v int64) bool {
	// Retention has deleted the offset if it lies below the log start offset, or before the first visible batch.
	trimmed := v < f.start || (len(f.visible.runs) > 0 && v < f.visible.runs[0].v)
	// That cleanup may have removed the offset is not enough. Clients must also have been able to read this offset in the batch's leader
	// epoch, because only then was it the same record.
	return (f.compacted || trimmed) && f.history.hadRecord(d, v)
}

// eachRestoredRecord calls f for each record of a batch that was read from the broker. It first sets the batch's base offset to v and its
// leader epoch to e, which are the values that clients saw.
func eachRestoredRecord(b protocol.Batch, v int64, e int32, commit int64, f func(writeback.Record) error) (err error) {
	p := b.BaseOffset()
	b, _, err = logread.Restore(protocol.NewRecoder(protocol.DefaultMaxOut), b, v, e) // an export doesn't include the timestamp type
	if err == nil {
		err = writeback.Records(b, commit, f)
	}
	if err != nil {
		return fmt.Errorf("the brokers' offset %d: %w", p, err)
	}
	return nil
}

// Range summarises the diverged records of a partition that have the same leader epoch and origin: their offsets, their number and their
// timestamps. `lockstep diverged` lists these ranges.
type Range struct {
	First   int64  `json:"first_offset"`
	Last    int64  `json:"last_offset"`
	Epoch   int32  `json:"epoch"`
	Origin  Origin `json:"origin"`
	Records int64  `json:"records"`
	MinTime int64  `json:"min_timestamp"` // in milliseconds
	MaxTime int64  `json:"max_timestamp"`
}

// rangesOf groups records into ranges. Holes within an epoch don't split a range.
func rangesOf(recs []recordSummary) []Range {
	slices.SortFunc(recs, func(a, b recordSummary) int { return cmp.Or(cmp.Compare(a.epoch, b.epoch), cmp.Compare(a.v, b.v)) })
	var out []Range
	for _, r := range recs {
		if n := len(out); n > 0 && out[n-1].Epoch == r.epoch && out[n-1].Origin == r.origin {
			x := &out[n-1]
			x.Last = r.v
			x.Records++
			x.MinTime = min(x.MinTime, r.time)
			x.MaxTime = max(x.MaxTime, r.time)
			continue
		}
		out = append(out, Range{First: r.v, Last: r.v, Epoch: r.epoch, Origin: r.origin, Records: 1, MinTime: r.time, MaxTime: r.time})
	}
	return out
}

// recordSummary is a diverged record without its key, value and headers. It holds just enough to group the records into Ranges.
type recordSummary struct {
	v, time int64
	epoch   int32
	origin  Origin
}
