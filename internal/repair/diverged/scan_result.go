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

// found is the result of a scan. It is not safe for concurrent use.
type found struct {
	log       *epoch.Log
	start     int64 // virtual
	compacted bool
	live      live
	dead      []dead
	branch    *branch
	unknown   int // batches whose virtual offsets are unknown
	// onSource asks the source whether it has a record. It is nil if the partition is no copy.
	onSource func(context.Context, identity) (bool, error)
	unjudged error // why some records can't be judged, and are left out
}

// errFar ends a read when the next dead batch is far ahead.
var errFar = errors.New("far away")

const farAway = 10_000 // offsets

// identity tells records apart. Several generations may hold the same record.
type identity struct {
	v       int64
	epoch   int32
	content writeback.Content
}

// each calls f for every diverged record, in physical order. A dead record has diverged unless the live log shows it, or
// has provably had it until retention or the cleaner came.
func (f *found) each(ctx context.Context, physical writeback.Log, each func(Record) error) error {
	met := map[identity]bool{}
	records := func(d *dead, b protocol.Batch) error {
		var commit int64
		if d.marker != nil {
			commit = max(d.marker.v, d.vEnd) // a marker behind the span has only the brokers' offset
		}
		return restored(b, d.v, d.epoch, commit, func(r writeback.Record) error {
			if f.removed(d, r.Offset) {
				return nil
			}
			id := identity{r.Offset, d.epoch, r.Content()}
			if shown, err := f.shows(ctx, physical, id.v, id.epoch, id.content); shown || met[id] || err != nil {
				return err
			}
			met[id] = true
			if !f.lacking(ctx, d, id) {
				return context.Cause(ctx)
			}
			return each(RecordOf(r, d.origin))
		})
	}
	// One read covers neighbouring dead batches.
	for rest := f.dead; len(rest) > 0; {
		err := physical.Batches(ctx, rest[0].p, rest[len(rest)-1].p+1, func(b protocol.Batch) error {
			for len(rest) > 0 && rest[0].p < b.BaseOffset() { // the cleaner has removed it since
				rest = rest[1:]
			}
			switch {
			case len(rest) == 0, rest[0].p-b.NextOffset() > farAway:
				return errFar
			case rest[0].p > b.BaseOffset():
				return nil
			}
			d := &rest[0]
			rest = rest[1:]
			return records(d, b)
		})
		if !errors.Is(err, errFar) {
			return err
		}
	}
	return nil
}

// lacking reports whether there is evidence that the cluster in use lacks a record which the live log doesn't show.
func (f *found) lacking(ctx context.Context, d *dead, id identity) bool {
	switch {
	case f.onSource == nil: // this cluster is the one in use
		return true
	case d.origin == Direct: // it has never been anywhere else
		return true
	case id.v < f.live.end(): // the mirror has gone past its offset
		return true
	case f.cutAsUnshared(d, id.v):
		return true
	}
	// The mirror may be about to copy it again.
	has, err := f.onSource(ctx, id)
	if err != nil {
		f.unjudged = fmt.Errorf("the copy is behind, and the source can't be asked: %w", err)
		return false
	}
	return !has
}

// cutAsUnshared reports whether a failback has cut the record at offset v because the source's log ended before it, which proves that the
// source lacks it. A failback also cuts records that the source has: all of a log that it replaces, and those that follow the first of a
// transaction which it can't keep (R7).
func (f *found) cutAsUnshared(d *dead, v int64) bool {
	cut := f.branch.record.Cut
	if d.origin != Native || d.earlier {
		return false // No client has written it here (Native), or it belongs to a log that was replaced as a whole (earlier).
	}
	// cut is the latest failback's, or nil if that is unknown. Below cut.Same, it has cut only because of a transaction.
	return cut != nil && v >= cut.Same
}

// removed reports whether clients miss the record at offset v of a hidden (dead) batch only because retention or the cleaner has removed
// the copy that they saw. Such a record has not diverged.
func (f *found) removed(d *dead, v int64) bool {
	// Retention has passed the offset if it lies below the log start, or before the first batch that clients still see (live).
	trimmed := v < f.start || (len(f.live.runs) > 0 && v < f.live.runs[0].v)
	// That is not enough: the leader epochs must also prove that the log which clients see has once had this very record.
	return (f.compacted || trimmed) && f.branch.had(d, v)
}

// restored calls f for the records of a physical batch, as clients saw them at offset v under leader epoch e.
func restored(b protocol.Batch, v int64, e int32, commit int64, f func(writeback.Record) error) (err error) {
	p := b.BaseOffset()
	b, _, err = logread.Restore(protocol.NewRecoder(protocol.DefaultMaxOut), b, v, e) // an export has no type of time
	if err == nil {
		err = writeback.Records(b, commit, f)
	}
	if err != nil {
		return fmt.Errorf("the brokers' offset %d: %w", p, err)
	}
	return nil
}

// Range is a stretch of diverged records of one leader epoch.
type Range struct {
	First   int64  `json:"first_offset"`
	Last    int64  `json:"last_offset"`
	Epoch   int32  `json:"epoch"`
	Origin  Origin `json:"origin"`
	Records int64  `json:"records"`
	MinTime int64  `json:"min_timestamp"` // ms
	MaxTime int64  `json:"max_timestamp"`
}

// rangesOf groups records into ranges. Holes within an epoch don't split a range.
func rangesOf(recs []point) []Range {
	slices.SortFunc(recs, func(a, b point) int { return cmp.Or(cmp.Compare(a.epoch, b.epoch), cmp.Compare(a.v, b.v)) })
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

type point struct {
	v, time int64
	epoch   int32
	origin  Origin
}
