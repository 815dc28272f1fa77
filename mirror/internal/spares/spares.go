// Package spares completes a compacted log from further copies of its batches.
//
// Kafka's cleaner keeps the physically last record of a key. So once a record has been written a second time, only the
// second copy is safe, whether it is live or not. Whoever copies such a log again must read both.
package spares

import (
	"cmp"
	"context"
	"slices"

	"github.com/lockstep-kafka/lockstep/protocol"
)

// Place is where a spare batch lies, and the virtual offsets that it covers.
type Place struct{ P, V, VEnd int64 }

// Read returns the spare batches from physical offset p on, by that offset, as far as one request brings them. They have
// their virtual offsets. One that the cleaner has removed meanwhile is missing.
type Read func(ctx context.Context, p int64) (map[int64]protocol.Batch, error)

// Weaver merges a log's batches with their spares.
type Weaver struct {
	places []Place // not yet taken, sorted by V
	read   Read
	ahead  map[int64]protocol.Batch // read and not yet taken, by P
	wanted map[int64]bool           // the P of places
	taken  []protocol.Batch         // those that reach beyond at
	at     int64                    // every record below was handed out
	rec    *protocol.Recoder
}

// New returns a Weaver that hands out the records from virtual offset from on.
func New(places []Place, from int64, read Read) *Weaver {
	w := &Weaver{
		read:   read,
		at:     from,
		ahead:  map[int64]protocol.Batch{},
		wanted: map[int64]bool{},
		rec:    protocol.NewRecoder(protocol.DefaultMaxOut),
	}
	for _, x := range places {
		if x.VEnd > from {
			w.places = append(w.places, x)
			w.wanted[x.P] = true
		}
	}
	slices.SortFunc(w.places, func(a, b Place) int { return cmp.Compare(a.V, b.V) })
	return w
}

// Add takes the log's next batch of committed records, and emits all records below its end, each once and in order.
func (w *Weaver) Add(ctx context.Context, b protocol.Batch, emit func(protocol.Batch) error) error {
	if err := w.UpTo(ctx, b.BaseOffset(), emit); err != nil || b.NextOffset() <= w.at {
		return err
	}
	w.taken = append(w.taken, b)
	return w.step(ctx, b.NextOffset(), emit)
}

// UpTo emits the records below an offset that only spares have.
func (w *Weaver) UpTo(ctx context.Context, to int64, emit func(protocol.Batch) error) error {
	for w.at < to {
		end := to // one batch at a time, which bounds the memory
		if len(w.places) > 0 {
			end = min(end, w.places[0].VEnd)
		}
		if err := w.step(ctx, end, emit); err != nil {
			return err
		}
	}
	return nil
}

// step emits the records from at up to end.
func (w *Weaver) step(ctx context.Context, end int64, emit func(protocol.Batch) error) error {
	for ; len(w.places) > 0 && w.places[0].V < end; w.places = w.places[1:] {
		if err := w.take(ctx, w.places[0].P); err != nil {
			return err
		}
	}
	from := w.at
	w.at = end
	defer func() {
		w.taken = slices.DeleteFunc(w.taken, func(b protocol.Batch) bool { return b.NextOffset() <= end })
	}()
	if len(w.taken) == 1 {
		return w.part(w.taken[0], from, end, emit)
	}
	// The fullest batch serves wherever it can, so that few are cut.
	slices.SortStableFunc(w.taken, func(a, b protocol.Batch) int { return cmp.Compare(b.NumRecords(), a.NumRecords()) })
	type record struct {
		offset int64
		batch  int
	}
	var all []record
	for i, b := range w.taken {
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
		if err := w.part(w.taken[r.batch], from, to, emit); err != nil {
			return err
		}
		from = to
	}
	return nil
}

func (w *Weaver) take(ctx context.Context, p int64) error {
	if w.ahead[p] == nil {
		got, err := w.read(ctx, p)
		if err != nil {
			return err
		}
		for at, b := range got {
			if w.wanted[at] {
				w.ahead[at] = b
			}
		}
	}
	if b := w.ahead[p]; b != nil {
		w.taken = append(w.taken, b)
	}
	delete(w.ahead, p)
	delete(w.wanted, p)
	return nil
}

// part emits the records of b between two offsets.
func (w *Weaver) part(b protocol.Batch, from, to int64, emit func(protocol.Batch) error) (err error) {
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
