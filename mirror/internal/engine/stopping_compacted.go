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

// A compacted partition becomes STOPPED only if no dead record follows a live one, because the cleaner would keep the
// dead one (H1). The source may be gone by then. The stop therefore fills a shadow from the shown log itself: it copies
// the live records, with their offsets and epochs, to the end of the physical log.

// stopRebuild begins that shadow with one ledger write. The state stays STOPPING.
func (p *stopping) stopRebuild(ctx context.Context, st *epoch.Stop, step epoch.StopStep, rec *ledger.PartitionState, dst conns.Leader) error {
	read := st.Read
	st.Read = nil
	self, _ := p.eng.Clusters()
	b := epochstate.Of(rec, self)
	err := p.eng.dst.With(ctx, dst.Addr, func(c *kconn.Conn) error {
		ph, err := p.dest.NativeEnds(ctx, c, dst)
		if err != nil {
			return err
		}
		if ph.End != read.PEnd {
			return errMoved
		}
		from := step.From
		if step.Keep {
			from, err = p.dest.RoundDown(ctx, c, b.Log, dst, ph.End, read.Recovered.VEnd, from)
			if err != nil {
				return err
			}
		}
		gen, err := b.NextGeneration(-1)
		cut := epoch.CutTo{T: step.T, VEnd: read.Recovered.VEnd, PEnd: ph.End, PEpoch: dst.Epoch, Gen: gen}
		switch {
		case err != nil:
		case b.Shadow == nil:
			b, err = b.Cut(cut)
		default: // the batches of a shadow from the source must not pass for spares, because they may hold deleted keys
			cut.T = b.Log.Open().VStart
			b, err = b.ViewLost(cut)
		}
		if err != nil {
			return fault.New(fault.Ledger, "%w", err)
		}
		p.slog.Warn("the failover must first copy the compacted partition", "why", step.Why)
		b, _, err = p.besideAt(ctx, c, b, epoch.ShadowStart{
			From: from, Keep: step.Keep, Local: true, Target: b.Log.Open().VStart, PEnd: ph.End, PEpoch: dst.Epoch,
		}, dst, ph)
		p.slog.Warn("compaction may have removed values in favour of records that are now hidden: they stay missing until a failback")
		return err
	})
	if err != nil {
		return err
	}
	return p.put(ctx, func(r *ledger.PartitionState) { epochstate.Set(r, b) })
}

// stopCopy copies the shown log and then switches to the copy. After a crash, the next owner continues at the end of
// the copy in a new generation.
func (p *stopping) stopCopy(ctx context.Context, st *epoch.Stop, dst conns.Leader) error {
	unheld, err := p.holdForCopy(ctx)
	if err != nil {
		return err
	}
	p.waitFor(ctx, []string{"the copy of a compacted topic whose end was not clean"}, 0)
	self, _ := p.eng.Clusters()
	var done *epoch.Recovered
	var end int64
	err = p.eng.dst.Long(ctx, dst.Addr, func(c *kconn.Conn) (err error) {
		p.mu.Lock()
		rec := p.rec // on a retry it has the previous try's generation, whose last write may still land
		p.mu.Unlock()
		x := &localCopy{p: p.Partition, c: c, dst: dst, unheld: unheld, heldAt: time.Now()}
		x.rec, err = p.copyOn(ctx, c, rec, dst, x)
		if err != nil {
			return err
		}
		done, err = x.run(ctx)
		end = x.at
		return err
	})
	if err != nil {
		return err
	}
	p.mu.Lock()
	rec := p.rec
	p.mu.Unlock()
	b, err := epochstate.Of(rec, self).Switch(rec.Log.Open().VStart)
	if err == nil && done.Position > done.VEnd {
		b, err = withHole(b, done.Position, end, dst.Epoch)
	}
	if err != nil {
		return fault.New(fault.Ledger, "%w", err)
	}
	if err := p.put(ctx, func(r *ledger.PartitionState) { epochstate.Set(r, b) }); err != nil {
		return err
	}
	p.mu.Lock()
	p.everRan = false
	p.awaits = 0
	p.pipe.Advance(pipeline.Done{Settled: true})
	p.anew = groups.Rebuild{Done: true, Gen: b.Log.Open().Gen, At: rec.Log.Open().VStart}
	p.waiting = nil
	p.live.Forget(0)
	p.mu.Unlock()
	st.Read = &epoch.StopReading{PEpoch: dst.Epoch, PEnd: end, Recovered: *done}
	st.Opened = nil
	p.slog.Info("the copy is shown now", "v", done.Position, "p", end)
	return nil
}

// withHole opens an empty generation behind the markers at the end of a copy. No checkpoint tells of them any more, so another
// reading of the log would end before them.
func withHole(b epoch.Book, position, pEnd int64, pEpoch int32) (epoch.Book, error) {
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

// copyOn opens a new generation at the end of the copy, because a write of an earlier try may still land. If such a
// write has already landed after the record that it duplicates, the copy starts over. No live record would supersede
// the dead one otherwise.
func (p *stopping) copyOn(ctx context.Context, c *kconn.Conn, rec *ledger.PartitionState, dst conns.Leader, x *localCopy) (*ledger.PartitionState, error) {
	b := epochstate.Of(rec, "")
	work := b.Work()
	ph, err := p.dest.ReadEnds(ctx, dst, work, destlog.Written{Unsure: -1}, nil)
	if err != nil {
		return nil, err
	}
	got, _, err := p.reread(ctx, c, work, dst, ph, nil, destlog.Written{Unsure: -1})
	if err != nil {
		return nil, err
	}
	own := ownSpan(b)
	clean, shared, err := p.dest.CopyClean(ctx, c, b, own, dst, ph)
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
	b, _, err = p.viewLost(ctx, c, b, dst, ph)
	if err != nil {
		return nil, err
	}
	if err := p.put(ctx, func(r *ledger.PartitionState) { epochstate.Set(r, b) }); err != nil {
		return nil, err
	}
	v := b.Work().Open().VStart
	x.start = ph.Start
	x.at = ph.End
	x.st = chunks.Cursor{Position: v, Floor: v, ChainEnd: v, Epoch: -1}
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.rec, nil
}

// ownSpan is the shadow's first span that the log shown does not have.
func ownSpan(b epoch.Book) epoch.Span {
	w := b.Work()
	for _, s := range w.Spans {
		if s.Kind == epoch.Mirrored && !b.Log.HasGeneration(s.Gen) {
			return s
		}
	}
	return *w.Open()
}

// localCopy appends a copy of a log's live batches to the same partition.
type localCopy struct {
	p         *Partition
	c         *kconn.Conn
	dst       conns.Leader
	rec       *ledger.PartitionState
	start, at int64 // the physical log's start and end
	st        chunks.Cursor

	out    epoch.Recovered // of the copy so far
	spares []spares.Place

	unheld bool      // the cleaner may run, so only the latest record of each key is copied
	heldAt time.Time // when the hold was last renewed
	latest latestOffsets
}

// run copies the rest of the shown log. It returns what a re-read of the copy would find, except that the position is
// that of the shown log.
func (x *localCopy) run(ctx context.Context) (*epoch.Recovered, error) {
	view := &x.rec.Log
	gen := x.rec.Shadow.Log.Open().Gen
	x.out = epoch.Recovered{Basis: epoch.BasisLog, VEnd: x.st.Position, ClosedV: -1}
	if err := x.findSpares(ctx); err != nil {
		return nil, err
	}
	rec := protocol.NewRecoder(protocol.DefaultMaxOut)
	err := x.each(ctx, x.st.Position, func(b protocol.Batch, is traits) error {
		err := x.outrunCleaner(ctx)
		if err != nil {
			return err
		}
		base := b.BaseOffset()
		b, err = x.latest.thin(rec, b)
		if err == nil && b != nil && is.merged {
			b, err = rec.ByAppendTime(b, 0)
		}
		if err != nil {
			return fault.New(fault.Destination, "the destination's batch with offset %d can't be read: %w", base, err)
		}
		var run chunks.Run // it merges the append times again, and so stamps them as such
		stop := chunks.Walk(&x.st, -1, b, nil, func(c chunks.Chunk) { run.Add(c, run.Size() > 0) })
		if err := uncopied(stop); err != nil || run.Size() == 0 {
			return err
		}
		return x.append(ctx, &run, is.open, gen, rec)
	})
	if err != nil {
		return nil, err
	}
	if now, err := conns.ListOffset(ctx, x.c, x.p.topic, x.p.partition, x.dst.Epoch, conns.Latest); err != nil || now != x.at {
		return nil, errors.Join(err, fmt.Errorf("the destination's log ends at offset %d, the copy at %d: looking again", now, x.at))
	}
	x.out.Position = max(x.out.VEnd, view.Open().VStart)
	x.out.LastEpoch = view.Chain.Newest()
	return &x.out, nil
}

func (x *localCopy) append(ctx context.Context, run *chunks.Run, open bool, gen int16, rec *protocol.Recoder) (err error) {
	c, parts := run.Take()
	x.st.ChainEnd = c.Base + c.Count
	c.Stamp.Gen = gen
	c.Stamp.Flags &^= epoch.FlagOpen
	if open {
		c.Stamp.Flags |= epoch.FlagOpen
	}
	raw := append(protocol.Batch(nil), c.Batch...)
	if c.Slow {
		raw, err = chunks.Recode(rec, raw, parts, c.Stamp)
	} else {
		err = raw.WriteStamp(c.Stamp)
	}
	if err != nil {
		return fault.New(fault.Destination, "the destination's batch with offset %d can't be prepared for the destination: %w", c.Base, err)
	}
	base, err := produce.One(ctx, x.c, x.dst, x.p.topic, x.p.partition, raw, x.p.eng.Tuning.ProduceTimeout)
	if err != nil {
		return err
	}
	if base != x.at {
		return fmt.Errorf("the copy was appended at offset %d, not %d: somebody else writes, or the destination lost its end", base, x.at)
	}
	x.at = base + c.Count
	x.out.VEnd = c.Next
	x.out.LivePEnd = x.at
	x.out.Open = open
	if t := c.MaxTS; t >= 0 {
		x.p.mu.Lock()
		x.p.lastTS = t
		x.p.mu.Unlock()
	}
	return nil
}
