package engine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/mirror/internal/chunks"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/destlog"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
	"github.com/lockstep-kafka/lockstep/mirror/internal/spares"
	"github.com/lockstep-kafka/lockstep/mirror/internal/window"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// The failover of a compacted partition may have to append the records that clients see, the shown log, once more from the destination's
// own log (stopping_compacted.go). This local copy may start over, and a log cleaner that can't be switched off may have run since its
// first try. That cleaner has kept the first try's batches, which clients don't see, and has removed their originals. So the copy reads the
// shown log together with the spares: all batches after its end that repeat records of it.

// spare returns a batch's place, and whether it is a spare.
func (x *localCopy) spare(raw protocol.Batch) (at spares.Place, ok bool, _ error) {
	// The header of a mirrored batch is stamped with its source offset (V) and leader epoch. P is its offset at the broker.
	b := logread.Header(raw)
	view := &x.rec.Log // the shown log
	switch {
	case !b.Stamped || b.Flags&epoch.FlagHidden != 0 || raw.NumRecords() == 0:
		return at, false, nil // The batch is a client's, is Lockstep's padding, or has been emptied by the cleaner.
	case b.P < view.Open().PStart:
		return at, false, nil // It lies before the end of the shown log, so it is no later repetition.
	case view.Chain.At(max(b.V, view.Start)) != b.Epoch:
		return at, false, nil // The shown log has another leader epoch at that offset, and so other records.
	}
	err := destlog.CountV(raw, &b)
	return spares.Place{P: b.P, V: b.V, VEnd: b.V + max(b.Count, b.VCount)}, b.V < view.Open().VStart, err
}

func (x *localCopy) findSpares(ctx context.Context) error {
	return conns.ReadBatches(ctx, x.c, x.dst.Of(x.p.topic, x.p.partition),
		max(x.rec.Log.Open().PStart, x.start), x.at, func(raw protocol.Batch) error {
			at, ok, err := x.spare(raw)
			if ok && at.VEnd > x.st.Position {
				x.spares = append(x.spares, at)
			}
			return err
		})
}

// readSpares serves a [spares.Read].
func (x *localCopy) readSpares(ctx context.Context, r *restorer, from int64) (map[int64]protocol.Batch, error) {
	a, err := conns.FetchOnce(ctx, x.c, x.dst.Of(x.p.topic, x.p.partition), from, 1<<20, 0)
	if err != nil {
		return nil, err
	}
	if len(a.RecordBatches) == 0 { // the last segment is never cleaned, so something follows
		return nil, fmt.Errorf("the destination returns no records at offset %d, which the local copy needs", from)
	}
	out := map[int64]protocol.Batch{}
	for raw := range window.Batches(a.RecordBatches) {
		at, ok, err := x.spare(raw)
		if err == nil && ok {
			b := logread.Header(raw)
			out[at.P], err = r.restore(raw, b.V, b.Epoch)
		}
		if err != nil {
			return nil, err
		}
	}
	return out, nil
}

// restorer restores the batches of one reading. It remembers the offsets of those with merged append times, because such a
// batch stays in one piece, and then looks like one with CreateTime. Split up, each time would cost the stop a round trip.
type restorer struct {
	rec    *protocol.Recoder
	merged []spares.Place
}

// restore returns a copy of a batch as the source would send it.
func (r *restorer) restore(raw protocol.Batch, v int64, leaderEpoch int32) (protocol.Batch, error) {
	out, merged, err := logread.Restore(r.rec, slices.Clone(raw), v, leaderEpoch)
	if err != nil {
		return nil, fault.New(fault.Destination, "the destination's batch at offset %d can't be read: %w", raw.BaseOffset(), err)
	}
	if merged {
		r.merged = append(r.merged, spares.Place{V: v, VEnd: out.NextOffset()})
	}
	return out, nil
}

// mergedAt reports whether offset v lies in a batch with merged append times. v must not fall from one call to the next.
func (r *restorer) mergedAt(v int64) bool {
	r.merged = slices.DeleteFunc(r.merged, func(m spares.Place) bool { return m.VEnd <= v })
	return slices.ContainsFunc(r.merged, func(m spares.Place) bool { return m.V <= v })
}

// traits are what a stamp says of a batch, and the restored batch doesn't.
type traits struct {
	open   bool // a transaction of the source is open after it
	merged bool // see logread.Restore
}

// each calls f for the committed records from virtual offset v on, in order.
func (x *localCopy) each(ctx context.Context, v int64, f func(protocol.Batch, traits) error) error {
	view := &x.rec.Log
	end := view.Open()
	first := &view.Spans[max(view.SpanAtV(v), 0)]
	from := first.PStart
	if first.Kind == epoch.Native {
		from += max(v-first.VStart, 0)
	}
	from = max(from, x.start) // retention or DeleteRecords may have taken the span's first batches
	r := &restorer{rec: protocol.NewRecoder(protocol.DefaultMaxOut)}
	read := func(ctx context.Context, p int64) (map[int64]protocol.Batch, error) { return x.readSpares(ctx, r, p) }
	weaver := spares.New(x.spares, v, read)
	committed := chunks.Cursor{Position: v, Floor: -1, Epoch: -1}
	openAt := map[int64]bool{} // by the end of a batch
	emit := func(b protocol.Batch) error { return f(b, traits{openAt[b.NextOffset()], r.mergedAt(b.BaseOffset())}) }
	for from < end.PStart {
		records, aborted, err := x.p.dest.ReadStable(ctx, x.c, x.dst, from)
		if err != nil {
			return err
		}
		clear(openAt)
		shown, next, err := r.shownIn(records, view, from, openAt)
		if err != nil {
			return err
		}
		if next == from {
			return fmt.Errorf("the destination returns no records at offset %d, but the local copy must reach %d: "+
				"is a client's transaction open?", from, end.PStart)
		}
		from = next
		var mapped []kmsg.FetchResponseTopicPartitionAbortedTransaction
		for _, a := range aborted {
			if i := view.SpanAtP(a.FirstOffset); i >= 0 && view.Spans[i].Kind == epoch.Native {
				a.FirstOffset += view.Spans[i].VStart - view.Spans[i].PStart
				mapped = append(mapped, a)
			}
		}
		stop := chunks.Walk(&committed, -1, shown, mapped, func(c chunks.Chunk) {
			if err == nil && c.Batch != nil {
				err = weaver.Add(ctx, c.Batch, emit)
			}
		})
		if err := cmp.Or(err, uncopied(stop)); err != nil {
			return err
		}
	}
	return weaver.UpTo(ctx, end.VStart, emit)
}

// shownIn returns the live batches of an answer as the source would send them, and the physical offset to read next. It
// notes in openAt where they leave a transaction open.
func (r *restorer) shownIn(records []byte, view *epoch.Log, from int64, openAt map[int64]bool) (shown []byte, next int64, _ error) {
	next = from
	for raw := range window.Batches(records) {
		if raw.NextOffset() <= next {
			continue
		}
		next = raw.NextOffset()
		if raw.BaseOffset() >= view.Open().PStart {
			break
		}
		b := logread.Header(raw)
		if at, verdict := view.Classify(b); verdict == epoch.Live {
			out, err := r.restore(raw, at.V, at.Epoch)
			if err != nil {
				return nil, next, err
			}
			shown = append(shown, out...)
			openAt[out.NextOffset()] = b.Flags&epoch.FlagOpen != 0
		}
	}
	return shown, next, nil
}

func uncopied(stop chunks.Stop) error {
	if stop.Kind == chunks.StopNone {
		return nil
	}
	return fault.New(fault.Destination, "the destination's own records at offset %d can't be copied: %w",
		stop.Base, errors.Join(stop.Err, errors.New("they don't follow one another")))
}
