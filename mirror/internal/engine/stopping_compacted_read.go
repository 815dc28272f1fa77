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
	"github.com/lockstep-kafka/lockstep/mirror/internal/txnbuffer"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// A failover may append a compacted log's visible records to the same log again (stopping_compacted.go). This file reads these records.
//
// An abandoned earlier try leaves hidden duplicates of visible records at the end of the log. Such a batch is called a spare. If the log
// cleaner has run since, it has kept the spare and removed the visible original. So the failover reads both the visible records and the
// spares.

// asSpare returns a batch's offsets. ok reports whether the batch is a spare: a hidden batch that repeats visible records.
func (x *localCopy) asSpare(raw protocol.Batch) (at spares.Location, ok bool, _ error) {
	// The header of a mirrored batch contains its source offset (V) and leader epoch. P is the batch's offset at the broker.
	b := logread.Header(raw)
	visible := &x.rec.Log // the log that clients read
	switch {
	case !b.Stamped || b.Flags&epoch.FlagHidden != 0 || raw.NumRecords() == 0:
		return at, false, nil // The batch is a client's, is Lockstep's padding, or has been emptied by the cleaner.
	case b.P < visible.Open().PStart:
		// The batch was written before the log was closed for this repair, so it can't be a duplicate from an earlier try.
		return at, false, nil
	case visible.Chain.At(max(b.V, visible.Start)) != b.Epoch:
		return at, false, nil // The visible log has a different leader epoch at that offset, and therefore different records.
	}
	err := destlog.SetVirtualCount(raw, &b)
	return spares.Location{P: b.P, V: b.V, VEnd: b.V + max(b.Count, b.VCount)}, b.V < visible.Open().VStart, err
}

func (x *localCopy) findSpares(ctx context.Context) error {
	return conns.ReadBatches(ctx, x.c, x.dst.Target(x.p.topic, x.p.partition),
		max(x.rec.Log.Open().PStart, x.start), x.end, func(raw protocol.Batch) error {
			at, ok, err := x.asSpare(raw)
			if ok && at.VEnd > x.st.Position {
				x.spares = append(x.spares, at)
			}
			return err
		})
}

// readSpares fetches hidden duplicates of visible records, which are needed if the log cleaner has removed the originals. It sends one
// Fetch request, which begins at the given broker offset. It returns the duplicates in the response, keyed by their broker offsets. It
// implements [spares.ReadFunc].
func (x *localCopy) readSpares(ctx context.Context, r *batchRestorer, from int64) (map[int64]protocol.Batch, error) {
	a, err := conns.FetchOnce(ctx, x.c, x.dst.Target(x.p.topic, x.p.partition), from, 1<<20, 0)
	if err != nil {
		return nil, err
	}
	if len(a.RecordBatches) == 0 { // the log cleaner never cleans the last segment, so the fetch must return a batch
		return nil, fmt.Errorf("the destination returns no records at offset %d, which the local copy needs", from)
	}
	out := map[int64]protocol.Batch{}
	for raw := range txnbuffer.Batches(a.RecordBatches) {
		at, ok, err := x.asSpare(raw)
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

// batchRestorer converts batches from the destination's log back to the source's offsets and leader epochs. A failover uses it when it must
// append a compacted log's records to the same log again.
//
// The restorer also remembers which batches the mirror had merged from several batches with LogAppendTime, because a converted batch no
// longer shows that. Such a batch is kept in one piece. Splitting it would cost the failover one round trip for each append time.
type batchRestorer struct {
	rec    *protocol.Recoder
	merged []spares.Location
}

// restore returns a copy of a batch as the source would send it.
func (r *batchRestorer) restore(raw protocol.Batch, v int64, leaderEpoch int32) (protocol.Batch, error) {
	out, merged, err := logread.Restore(r.rec, slices.Clone(raw), v, leaderEpoch)
	if err != nil {
		return nil, fault.New(fault.Destination, "the destination's batch at offset %d can't be read: %w", raw.BaseOffset(), err)
	}
	if merged {
		r.merged = append(r.merged, spares.Location{V: v, VEnd: out.NextOffset()})
	}
	return out, nil
}

// mergedAt reports whether the offset v lies in a batch that was merged from several batches with LogAppendTime. v must not decrease from
// one call to the next.
func (r *batchRestorer) mergedAt(v int64) bool {
	r.merged = slices.DeleteFunc(r.merged, func(m spares.Location) bool { return m.VEnd <= v })
	return slices.ContainsFunc(r.merged, func(m spares.Location) bool { return m.V <= v })
}

// batchFlags holds two flags from the header of a mirrored batch. To repair a compacted log, a failover may read the log's batches and
// append them again. Decoding a batch drops these flags, so they are passed along with it, and set again in the appended batch.
type batchFlags struct {
	open   bool // a source transaction is open after the batch
	merged bool // the batch was merged from batches with LogAppendTime; see logread.Restore
}

// forEachBatch calls f, in order, for each batch of committed records from the offset v on. v is an offset as clients see it.
func (x *localCopy) forEachBatch(ctx context.Context, v int64, f func(protocol.Batch, batchFlags) error) error {
	visible := &x.rec.Log
	end := visible.Open()
	first := &visible.Spans[max(visible.SpanAtV(v), 0)]
	from := first.PStart
	if first.Kind == epoch.Native {
		from += max(v-first.VStart, 0)
	}
	from = max(from, x.start) // retention or DeleteRecords may have deleted the first batches
	r := &batchRestorer{rec: protocol.NewRecoder(protocol.DefaultMaxOut)}
	read := func(ctx context.Context, p int64) (map[int64]protocol.Batch, error) { return x.readSpares(ctx, r, p) }
	weaver := spares.New(x.spares, v, read)
	committed := chunks.Cursor{Position: v, Floor: -1, Epoch: -1}
	openAt := map[int64]bool{} // whether a transaction is open after a batch, by the batch's end offset
	emit := func(b protocol.Batch) error {
		return f(b, batchFlags{openAt[b.NextOffset()], r.mergedAt(b.BaseOffset())})
	}
	for from < end.PStart {
		records, aborted, err := x.p.dest.ReadCommitted(ctx, x.c, x.dst, from)
		if err != nil {
			return err
		}
		clear(openAt)
		batches, next, err := r.visibleBatches(records, visible, from, openAt)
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
			if i := visible.SpanAtP(a.FirstOffset); i >= 0 && visible.Spans[i].Kind == epoch.Native {
				a.FirstOffset += visible.Spans[i].VStart - visible.Spans[i].PStart
				mapped = append(mapped, a)
			}
		}
		stop := chunks.Walk(&committed, -1, batches, mapped, func(c chunks.Chunk) {
			if err == nil && c.Batch != nil {
				err = weaver.Add(ctx, c.Batch, emit)
			}
		})
		if err := cmp.Or(err, walkError(stop)); err != nil {
			return err
		}
	}
	return weaver.EmitUpTo(ctx, end.VStart, emit)
}

// visibleBatches takes the records of a Fetch response from the destination, and returns the batches that are not hidden from clients. It
// gives them their source offsets and leader epochs back. next is the offset for the next Fetch request. For each batch, it stores in
// openAt whether a transaction is open after the batch.
func (r *batchRestorer) visibleBatches(
	records []byte,
	visible *epoch.Log,
	from int64,
	openAt map[int64]bool,
) (batches []byte, next int64, _ error) {
	next = from
	for raw := range txnbuffer.Batches(records) {
		if raw.NextOffset() <= next {
			continue
		}
		next = raw.NextOffset()
		if raw.BaseOffset() >= visible.Open().PStart {
			break
		}
		b := logread.Header(raw)
		if at, class := visible.Classify(b); class == epoch.Live {
			out, err := r.restore(raw, at.V, at.Epoch)
			if err != nil {
				return nil, next, err
			}
			batches = append(batches, out...)
			openAt[out.NextOffset()] = b.Flags&epoch.FlagOpen != 0
		}
	}
	return batches, next, nil
}

func walkError(stop chunks.WalkEnd) error {
	if stop.Kind == chunks.EndOfRecords {
		return nil
	}
	return fault.New(fault.Destination, "the destination's own records at offset %d can't be copied: %w",
		stop.Base, errors.Join(stop.Err, errors.New("they don't follow one another")))
}
