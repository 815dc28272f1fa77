package engine

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/chunks"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/destlog"
	"github.com/lockstep-kafka/lockstep/mirror/internal/epochstate"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
	"github.com/lockstep-kafka/lockstep/mirror/internal/groups"
	"github.com/lockstep-kafka/lockstep/mirror/internal/pipeline"
	"github.com/lockstep-kafka/lockstep/mirror/internal/produce"
	"github.com/lockstep-kafka/lockstep/mirror/internal/spares"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// The log cleaner keeps only the latest record of each key. If that record is hidden, clients lose the key's visible value (H1). So if
// hidden records follow visible ones in a compacted partition, a failover first appends the visible records again, with their offsets and
// leader epochs. The source may be lost, so the failover reads these records from the destination's own log. This is called the local copy.

// beginLocalCopy begins the repair of a compacted log in which hidden records follow visible ones. The repair will append the visible
// records once more, so that the log cleaner keeps them. beginLocalCopy only stores that plan in the ledger. The state stays STOPPING.
func (p *stopping) beginLocalCopy(
	ctx context.Context,
	st *epoch.Stop,
	step epoch.StopStep,
	rec *ledger.PartitionState,
	dst conns.Leader,
) error {
	read := st.Read
	st.Read = nil
	self, _ := p.eng.Clusters()
	b := epochstate.BookOf(rec, self)
	err := p.eng.dst.With(ctx, dst.Addr, func(c *kconn.Conn) error {
		ph, err := p.dest.NativeEnds(ctx, c, dst)
		if err != nil {
			return err
		}
		if ph.End != read.PEnd {
			return errStaleState
		}
		from := step.From
		if step.Keep {
			from, err = p.dest.RoundDown(ctx, c, b.Log, dst, ph.End, read.Recovered.VEnd, from)
			if err != nil {
				return err
			}
		}
		gen, err := b.NextGeneration(-1)
		truncation := epoch.CutTo{T: step.T, VEnd: read.Recovered.VEnd, PEnd: ph.End, PEpoch: dst.Epoch, Gen: gen}
		switch {
		case err != nil:
		case b.Shadow == nil:
			b, err = b.Cut(truncation)
		default:
			// The log was already being copied again from the source, and that work is unfinished. The batches written so far may contain
			// keys that the source has deleted at later offsets. So the failover must not take any records from these batches.
			truncation.T = b.Log.Open().VStart
			b, err = b.ViewLost(truncation)
		}
		if err != nil {
			return fault.New(fault.Ledger, "%w", err)
		}
		p.slog.Warn("the failover must first copy the compacted partition", "why", step.Why)
		b, _, err = p.beginRebuildAt(ctx, c, b, epoch.ShadowStart{
			From: from, Keep: step.Keep, Local: true, Target: b.Log.Open().VStart, PEnd: ph.End, PEpoch: dst.Epoch,
		}, dst, ph)
		p.slog.Warn("compaction may have removed values in favour of records that are now hidden: they stay missing until a failback")
		return err
	})
	if err != nil {
		return err
	}
	return p.put(ctx, func(r *ledger.PartitionState) { epochstate.SetBook(r, b) })
}

// runLocalCopy appends a compacted log's visible records to the same log again, so that the log cleaner keeps them instead of hidden
// records. It then makes clients read the appended records in place of the originals. After a crash, the next instance continues where the
// appended records end.
func (p *stopping) runLocalCopy(ctx context.Context, st *epoch.Stop, dst conns.Leader) error {
	cleanerMayRun, err := p.suspendCleanerForCopy(ctx)
	if err != nil {
		return err
	}
	p.waitFor(ctx, []string{"the copy of a compacted topic whose end was not clean"}, 0)
	self, _ := p.eng.Clusters()
	var done *epoch.Recovered
	var end int64
	err = p.eng.dst.WithUnlimited(ctx, dst.Addr, func(c *kconn.Conn) (err error) {
		p.mu.Lock()
		// Use the newest ledger entry, which names the generation number that marks the batches of an earlier try. This try needs a
		// different number, because the earlier try's last write may still arrive.
		rec := p.rec
		p.mu.Unlock()
		x := &localCopy{p: p.Partition, c: c, dst: dst, cleanerMayRun: cleanerMayRun, suspendedAt: time.Now()}
		x.rec, err = p.resumeLocalCopy(ctx, c, rec, dst, x)
		if err != nil {
			return err
		}
		done, err = x.run(ctx)
		end = x.end
		return err
	})
	if err != nil {
		return err
	}
	p.mu.Lock()
	rec := p.rec
	p.mu.Unlock()
	b, err := epochstate.BookOf(rec, self).Switch(rec.Log.Open().VStart)
	if err == nil && done.Position > done.VEnd {
		b, err = withTrailingHole(b, done.Position, end, dst.Epoch)
	}
	if err != nil {
		return fault.New(fault.Ledger, "%w", err)
	}
	if err := p.put(ctx, func(r *ledger.PartitionState) { epochstate.SetBook(r, b) }); err != nil {
		return err
	}
	p.mu.Lock()
	p.tailKnown = false
	p.uncopiedEnd = 0
	p.pipe.Advance(pipeline.Done{Settled: true})
	p.lastRebuild = groups.Rebuild{Done: true, Gen: b.Log.Open().Gen, At: rec.Log.Open().VStart}
	p.waiting = nil
	p.shared.Forget(0)
	p.mu.Unlock()
	st.Read = &epoch.StopReading{PEpoch: dst.Epoch, PEnd: end, Recovered: *done}
	st.Opened = nil
	p.slog.Info("the copy is shown now", "v", done.Position, "p", end)
	return nil
}

// withTrailingHole makes the log in b end at position, after a failover has appended a compacted log's records again. Transaction markers
// may have left a hole after the last record. The progress stored in the ledger covered that hole, but doesn't apply to the appended
// records. So withTrailingHole adds an empty range to the log at position. Otherwise the log would seem to end before the hole.
func withTrailingHole(b epoch.Book, position, pEnd int64, pEpoch int32) (epoch.Book, error) {
	gen, err := b.NextGeneration(-1)
	if err != nil {
		return b, err
	}
	l, err := b.Log.Cut(position, pEnd, pEpoch, gen)
	if err != nil {
		return b, err
	}
	return b.WithWork(l), nil
}

// resumeLocalCopy prepares a try at appending a compacted log's visible records again. The try normally continues where the previous one
// ended. Each try marks its batches with a new number (generation), so that clients don't see an earlier try's delayed write.
//
// If a delayed write has already landed after the record that it duplicates, the work starts over. The log cleaner would keep that hidden
// duplicate and remove the visible record.
func (p *stopping) resumeLocalCopy(
	ctx context.Context,
	c *kconn.Conn,
	rec *ledger.PartitionState,
	dst conns.Leader,
	x *localCopy,
) (*ledger.PartitionState, error) {
	b := epochstate.BookOf(rec, "")
	work := b.Work()
	ph, err := p.dest.ReadEnds(ctx, dst, work, destlog.WriteHistory{Unsure: -1}, nil)
	if err != nil {
		return nil, err
	}
	got, _, err := p.findLastVisible(ctx, c, work, dst, ph, nil, destlog.WriteHistory{Unsure: -1})
	if err != nil {
		return nil, err
	}
	own := firstRebuiltSpan(b)
	clean, shared, err := p.dest.CheckReplacement(ctx, c, b, own, dst, ph)
	if err != nil {
		return nil, err
	}
	gen, err := b.NextGeneration(-1)
	switch {
	case err != nil:
	case clean:
		var n *epoch.Log
		n, err = work.Cut(got.Position, ph.End, dst.Epoch, gen)
		if err == nil {
			b = b.WithWork(n)
		}
	default:
		p.slog.Warn("the local copy starts over, because another write landed after it", "from", own.VStart)
		s := epoch.ShadowStart{
			From:   own.VStart,
			Keep:   true,
			Local:  true,
			Target: b.Shadow.Target,
			PEnd:   ph.End,
			PEpoch: dst.Epoch,
			Gen:    gen,
		}
		if !shared || own == work.Spans[0] {
			s.From = b.Log.Spans[0].VStart
			s.Keep = false
		}
		b, err = b.Beside(s)
	}
	if err != nil {
		return nil, fault.New(fault.Ledger, "%w", err)
	}
	b, _, err = p.truncateLostVisible(ctx, c, b, dst, ph)
	if err != nil {
		return nil, err
	}
	if err := p.put(ctx, func(r *ledger.PartitionState) { epochstate.SetBook(r, b) }); err != nil {
		return nil, err
	}
	v := b.Work().Open().VStart
	x.start = ph.Start
	x.end = ph.End
	x.st = chunks.Cursor{Position: v, Floor: v, HoleBase: v, Epoch: -1}
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.rec, nil
}

// firstRebuiltSpan is for a compacted log that is being copied again. The new copy may share its oldest ranges (spans) with the previous
// copy. firstRebuiltSpan returns the first range that belongs to the new copy alone.
func firstRebuiltSpan(b epoch.Book) epoch.Span {
	w := b.Work()
	for _, s := range w.Spans {
		if s.Kind == epoch.Mirrored && !b.Log.HasGeneration(s.Gen) {
			return s
		}
	}
	return *w.Open()
}

// localCopy is the task that reads the visible batches of a compacted destination partition, and appends them to the same partition again.
// A failover runs it when hidden records follow visible ones. The log cleaner keeps only the latest record of each key, even a hidden one,
// so the visible records must come last.
type localCopy struct {
	p          *Partition
	c          *kconn.Conn
	dst        conns.Leader
	rec        *ledger.PartitionState
	start, end int64 // the broker's log start and end offsets
	st         chunks.Cursor

	out    epoch.Recovered // describes the end of the copy so far
	spares []spares.Location

	// cleanerMayRun says that the log cleaner could not be suspended reliably. Only the latest record of each key is then appended, because
	// an appended older value would make the cleaner remove the latest one.
	cleanerMayRun bool
	suspendedAt   time.Time // when the configs that suspend the log cleaner were last set
	latest        latestOffsets
}

// run appends the log's visible records to the same log again, from where an earlier try ended. It returns the log's new end. The result's
// Position, the next offset to mirror, is the same as before the records were appended.
func (x *localCopy) run(ctx context.Context) (*epoch.Recovered, error) {
	visible := &x.rec.Log
	gen := x.rec.Shadow.Log.Open().Gen
	x.out = epoch.Recovered{Basis: epoch.BasisLog, VEnd: x.st.Position, ClosedV: -1}
	if err := x.findSpares(ctx); err != nil {
		return nil, err
	}
	rec := protocol.NewRecoder(protocol.DefaultMaxOut)
	err := x.forEachBatch(ctx, x.st.Position, func(b protocol.Batch, is batchFlags) error {
		err := x.guardAgainstCleaner(ctx)
		if err != nil {
			return err
		}
		base := b.BaseOffset()
		b, err = x.latest.dropSuperseded(rec, b)
		if err == nil && b != nil && is.merged {
			b, err = rec.ByAppendTime(b, 0)
		}
		if err != nil {
			return fault.New(fault.Destination, "the destination's batch with offset %d can't be read: %w", base, err)
		}
		// A batch that was merged from batches with LogAppendTime has been split by append time above. The merger joins the parts again,
		// and marks the result as merged.
		var run chunks.Merger
		stop := chunks.Walk(&x.st, -1, b, nil, func(c chunks.Chunk) { run.Add(c, run.Size() > 0) })
		if err := walkError(stop); err != nil || run.Size() == 0 {
			return err
		}
		return x.append(ctx, &run, is.open, gen, rec)
	})
	if err != nil {
		return nil, err
	}
	if now, err := conns.ListOffset(ctx, x.c, x.p.topic, x.p.partition, x.dst.Epoch, conns.Latest); err != nil || now != x.end {
		return nil, errors.Join(err, fmt.Errorf("the destination's log ends at offset %d, the copy at %d: looking again", now, x.end))
	}
	x.out.Position = max(x.out.VEnd, visible.Open().VStart)
	x.out.LastEpoch = visible.Chain.Newest()
	return &x.out, nil
}

func (x *localCopy) append(ctx context.Context, run *chunks.Merger, open bool, gen int16, rec *protocol.Recoder) (err error) {
	c, parts := run.Take()
	x.st.HoleBase = c.Base + c.Count
	c.Stamp.Gen = gen
	c.Stamp.Flags &^= epoch.FlagOpen
	if open {
		c.Stamp.Flags |= epoch.FlagOpen
	}
	raw := append(protocol.Batch(nil), c.Batch...)
	if c.NeedsRecode {
		raw, err = chunks.Recode(rec, raw, parts, c.Stamp)
	} else {
		err = raw.WriteStamp(c.Stamp)
	}
	if err != nil {
		return fault.New(fault.Destination, "the destination's batch with offset %d can't be prepared for the destination: %w", c.Base, err)
	}
	base, err := produce.SendOne(ctx, x.c, x.dst, x.p.topic, x.p.partition, raw, x.p.eng.Tuning.ProduceTimeout)
	if err != nil {
		return err
	}
	if base != x.end {
		return fmt.Errorf("the copy was appended at offset %d, not %d: somebody else writes, or the destination lost its end", base, x.end)
	}
	x.end = base + c.Count
	x.out.VEnd = c.Next
	x.out.LivePEnd = x.end
	x.out.Open = open
	if t := c.MaxTS; t >= 0 {
		x.p.mu.Lock()
		x.p.lastTS = t
		x.p.mu.Unlock()
	}
	return nil
}
