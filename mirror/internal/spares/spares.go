// Package spares restores the records that are missing in a compacted log from spare batches. A spare batch is a second copy of some
// records, further on in the same broker log.
//
// Kafka's log cleaner keeps only the last record of a key in the broker's log. So once a record has been written a second time, only the
// second copy is safe from the cleaner, even if Lockstep hides that copy from clients. Code that copies such a log again must read both
// copies.
package spares

import (
	"cmp"
	"context"
	"slices"

	"github.com/lockstep-kafka/lockstep/protocol"
)

// Location is the position of a spare batch. That is a hidden batch that repeats earlier records of a compacted log, for example because it
// was written twice. The log cleaner keeps only a key's last record, so the spare batch may be all that is left of those records.
//
// P is the batch's offset in the broker's log, and [V, VEnd) are the offsets at which clients see its records.
type Location struct{ P, V, VEnd int64 }

// ReadFunc reads spare batches from a compacted log. A spare batch repeats earlier records, for example because it was written twice. It is
// needed because the log cleaner may have removed the earlier copy.
//
// A ReadFunc sends one request, which begins at the broker's offset p. The map's keys are the broker's offsets, and the batches carry the
// offsets that clients see. A batch that the log cleaner has removed meanwhile is missing.
type ReadFunc func(ctx context.Context, p int64) (map[int64]protocol.Batch, error)

// Merger recovers all records of a compacted log in which some records were written twice. The log cleaner may have removed a record's
// first copy in favour of the second, which is in a hidden batch (a spare batch). The Merger combines the visible batches with the spare
// batches, and emits each record once and in order.
type Merger struct {
	locations []Location // the spare batches that are not yet loaded, sorted by their first offset as clients see it
	read      ReadFunc
	readAhead map[int64]protocol.Batch // spare batches that were read before they are needed, by the broker's offset
	wanted    map[int64]bool           // the broker's offsets of the batches in locations
	current   []protocol.Batch         // the loaded batches that end after position
	position  int64                    // all records below this offset have been emitted
	rec       *protocol.Recoder
}

// New returns a Merger whose output begins at the given offset, as clients see it.
func New(locations []Location, from int64, read ReadFunc) *Merger {
	w := &Merger{
		read:      read,
		position:  from,
		readAhead: map[int64]protocol.Batch{},
		wanted:    map[int64]bool{},
		rec:       protocol.NewRecoder(protocol.DefaultMaxOut),
	}
	for _, x := range locations {
		if x.VEnd > from {
			w.locations = append(w.locations, x)
			w.wanted[x.P] = true
		}
	}
	slices.SortFunc(w.locations, func(a, b Location) int { return cmp.Compare(a.V, b.V) })
	return w
}

// Add accepts the log's next batch of committed records, and emits all records up to that batch's end that have not been emitted yet. If
// the log cleaner has removed some of them, they are taken from a second copy later in the log. Each record is emitted once and in order.
func (w *Merger) Add(ctx context.Context, b protocol.Batch, emit func(protocol.Batch) error) error {
	if err := w.EmitUpTo(ctx, b.BaseOffset(), emit); err != nil || b.NextOffset() <= w.position {
		return err
	}
	w.current = append(w.current, b)
	return w.emitNext(ctx, b.NextOffset(), emit)
}

// EmitUpTo emits all records below the given offset that have not been emitted yet. These records are in no batch that was passed to Add,
// so they are read from their second copies later in the log.
func (w *Merger) EmitUpTo(ctx context.Context, to int64, emit func(protocol.Batch) error) error {
	for w.position < to {
		end := to // Each step goes only to the end of the next spare batch, which limits the memory in use.
		if len(w.locations) > 0 {
			end = min(end, w.locations[0].VEnd)
		}
		if err := w.emitNext(ctx, end, emit); err != nil {
			return err
		}
	}
	return nil
}

// emitNext emits the records from w.position up to end.
func (w *Merger) emitNext(ctx context.Context, end int64, emit func(protocol.Batch) error) error {
	for ; len(w.locations) > 0 && w.locations[0].V < end; w.locations = w.locations[1:] {
		if err := w.loadSpare(ctx, w.locations[0].P); err != nil {
			return err
		}
	}
	from := w.position
	w.position = end
	defer func() {
		w.current = slices.DeleteFunc(w.current, func(b protocol.Batch) bool { return b.NextOffset() <= end })
	}()
	if len(w.current) == 1 {
		return w.emitSlice(w.current[0], from, end, emit)
	}
	// A record that was written twice is in several batches. It is taken from the batch with the most records, because fewer batches must
	// then be split.
	slices.SortStableFunc(w.current, func(a, b protocol.Batch) int { return cmp.Compare(b.NumRecords(), a.NumRecords()) })
	type record struct {
		offset int64
		batch  int
	}
	var all []record
	for i, b := range w.current {
		if err := w.rec.Records(b, func(r protocol.RecordView) bool {
			if at := b.BaseOffset() + int64(r.OffsetDelta); from <= at && at < end {
				all = append(all, record{at, i})
			}
			return true
		}); err != nil {
			return err
		}
	}
	slices.SortStableFunc(all, func(a, b record) int { return cmp.Compare(a.offset, b.offset) })
	all = slices.CompactFunc(all, func(a, b record) bool { return a.offset == b.offset })
	for i, r := range all {
		to := end
		if i+1 < len(all) {
			to = all[i+1].offset
			if all[i+1].batch == r.batch {
				continue
			}
		}
		if err := w.emitSlice(w.current[r.batch], from, to, emit); err != nil {
			return err
		}
		from = to
	}
	return nil
}

func (w *Merger) loadSpare(ctx context.Context, p int64) error {
	if w.readAhead[p] == nil {
		got, err := w.read(ctx, p)
		if err != nil {
			return err
		}
		for at, b := range got {
			if w.wanted[at] {
				w.readAhead[at] = b
			}
		}
	}
	if b := w.readAhead[p]; b != nil {
		w.current = append(w.current, b)
	}
	delete(w.readAhead, p)
	delete(w.wanted, p)
	return nil
}

// emitSlice emits the records of b that have offsets in [from, to).
func (w *Merger) emitSlice(b protocol.Batch, from, to int64, emit func(protocol.Batch) error) (err error) {
	from = max(from, b.BaseOffset())
	to = min(to, b.NextOffset())
	switch {
	case from >= to || b.NumRecords() == 0:
		return nil
	case from > b.BaseOffset() || to < b.NextOffset():
		b, err = w.rec.Slice(b, from, to)
		if b == nil {
			return err
		}
	}
	return emit(b)
}
