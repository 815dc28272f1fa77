package engine

import (
	"cmp"
	"context"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/destlog"
	"github.com/lockstep-kafka/lockstep/mirror/internal/epochstate"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
	"github.com/lockstep-kafka/lockstep/mirror/internal/pipeline"
	"github.com/lockstep-kafka/lockstep/mirror/internal/stranded"
	"github.com/lockstep-kafka/lockstep/mirror/internal/window"
)

// recovering is the state after a take-over or any doubt about the end of the
// destination's log. Nothing is fetched or written until that end has been read again.
type recovering struct {
	*Partition
	regen    *regen
	stranded stranded.Rewriter
}

func (p *recovering) next() job { return p.step }

// regen asks for a recovery, which reads the tail again and opens a new generation if one is needed.
type regen struct {
	why        string
	force      bool  // open a new generation even if nothing seems to have changed
	hasCut     bool  // cut is set
	cut        int64 // continue at this source offset at the latest; live records above it are of the same branch
	hasRestart bool  // start over with an empty log at the source offset restart
	restart    int64
	ule        bool // live records are cut, which takes ULE_RECOVERY
	truncated  bool // the source has records at the cut, so a higher virtual log start is lowered to it
	rebuild    *rebuild
	room       *roomStep
}

func (r *regen) merge(o regen) *regen {
	if r == nil {
		return &o
	}
	m := *r
	m.force = m.force || o.force
	m.ule = m.ule || o.ule
	m.truncated = m.truncated || o.truncated
	m.rebuild = m.rebuild.merge(o.rebuild)
	m.room = cmp.Or(o.room, m.room)
	if o.hasCut {
		if m.hasCut {
			m.cut = min(m.cut, o.cut)
		} else {
			m.hasCut = true
			m.cut = o.cut
		}
	}
	if o.hasRestart {
		m.hasRestart = true
		m.restart = o.restart
	}
	if o.why != "" {
		m.why = o.why
	}
	return &m
}

// step re-reads the destination's tail and takes up work there. Each mirrored batch carries a generation number. Clients see only the live
// batches, which have the generation that the ledger names for their offsets. All others are dead. So a new generation hides late writes
// and cut records, and is in the ledger before anything is fetched or written.
func (p *recovering) step(ctx context.Context) error {
	p.mu.Lock()
	p.reload()
	r := p.regen.merge(regen{}) // a copy, because the steps below add to it
	dst := p.dst
	rec := p.rec
	l := p.rec.Work()
	m := p.written()
	suspect := p.pipe.Snapshot().Suspect
	p.mu.Unlock()

	if err := destlog.Reachable(rec, dst); err != nil {
		return err
	}
	if r.hasRestart {
		if done, err := p.refilled(ctx, rec, r.restart); !done {
			return err
		}
	}
	if r.hasCut || r.hasRestart || r.rebuild != nil {
		r.room = nil // it is asked for again afterwards
	}
	if r.room != nil && r.room.emptied {
		if done, err := p.fillForRoom(ctx, r, rec); !done {
			return err
		}
	}
	if !r.hasCut && !r.hasRestart { // a cut must not wait, and drops the end of the log anyway
		if err := p.dest.AwaitReplicas(ctx, dst); err != nil {
			return err
		}
	}

	cp := p.usable(rec)
	var next *epoch.Log
	var b epoch.Book
	var t destlog.Tail
	var got epoch.Recovered
	lost := false
	ph, err := p.dest.ReadEnds(ctx, dst, l, m, cp)
	if err == nil && r.room != nil {
		err = p.emptyForRoom(ctx, r, rec, ph.End)
	}
	if err != nil {
		return err
	}
	err = p.eng.dst.With(ctx, dst.Addr, func(c *kconn.Conn) (err error) {
		p.missedTombstones(r, rec, cp)
		p.nowCompacted(r, rec)
		var anchor *epoch.Checkpoint
		got, anchor, err = p.reread(ctx, c, l, dst, ph, cp, m)
		// The log cleaner would keep a dead record in place of an earlier live one with the same key (H1). An instance that has had no
		// write confirmed yet (!m.Known) doesn't know what former owners have left, so it looks for dead batches. That is needless if the
		// log starts over.
		inheritsLog := !m.Known && !r.hasRestart
		if err == nil && p.compacted && inheritsLog {
			err = p.givenUpBefore(ctx, c, l, dst, ph, cp, &got)
		}
		if err != nil {
			return err
		}
		m.Passed(l, ph, rec, cp, &got)
		next, t, err = p.continued(ctx, c, r, l, dst, ph, got, anchor)
		if err != nil {
			return err
		}
		b, next = p.takenOn(rec, l, next, dst)
		if rec.Shadow != nil {
			b, lost, err = p.viewLost(ctx, c, b, dst, ph)
			if err != nil {
				return err
			}
		}
		if r.rebuild != nil {
			b, t, err = p.beside(ctx, c, r, b, dst, ph)
		}
		return err
	})
	if err != nil {
		return err
	}

	if !r.hasCut && !r.hasRestart && r.rebuild == nil {
		// Batches that were confirmed under a new leader epoch are dead, and the source may not be there to send them again.
		// So they are written again from the destination's log (H31).
		kept, err := p.keep(ctx, &p.stranded, rec, stranded.Reading{
			Log:        l,
			Leader:     dst,
			Ends:       ph,
			Recovered:  got,
			Checkpoint: cp,
			Written:    m,
		})
		if err != nil {
			return err
		}
		if kept != nil {
			t = kept.Tail
			b, next = p.takenOn(rec, l, kept.Log, dst)
		}
	}

	fresh := genOf(next) != genOf(l) // The recovery opens a new generation.
	state := epoch.StateMirroring
	// A cut after an unclean election on the source leads to ULE_RECOVERY, which waits until all instances know of the cut. A change of the
	// owner or a failure must not skip that wait.
	interrupted := rec.State == epoch.StateULERecovery || (rec.State == epoch.StateFailed && rec.Previous == epoch.StateULERecovery)
	if r.ule || interrupted {
		state = epoch.StateULERecovery
	}
	if fresh || lost || rec.State != state {
		if fresh {
			p.met.generation(r.why)
			o := next.Open()
			p.slog.Info("new generation", "why", r.why, "gen", o.Gen, "v", o.VStart, "p", o.PStart, "epoch", o.PEpoch)
		}
		err := p.put(ctx, func(rec *ledger.PartitionState) {
			// A shadow is a second log that is being written to replace a compacted one. While there is one, a cut or a restart concerns
			// only that, and not the log that readers see.
			renewsShown := fresh && rec.Shadow == nil
			cut := renewsShown && (r.hasCut || r.hasRestart)
			restarted := renewsShown && r.hasRestart
			epochstate.Set(rec, b)
			if cut {
				rec.CutAt = rec.StateEpoch
			}
			// A rebuild or a restart copies a compacted log again. Its start is noted, because the source may remove tombstones before a
			// slow copy has reached them, and their keys would live on here (M26).
			copiesAgain := r.rebuild != nil || (fresh && r.hasRestart)
			if p.compacted && copiesAgain {
				rec.CopyFrom = time.Now().UTC()
			}
			if restarted {
				// An emptied log begins another history. No earlier pair, in this ledger or in the other cluster's, may
				// apply to it (H7).
				rec.Lineage = epochstate.NewLineage()
				rec.Past = nil
				rec.Pairs = nil
				// the source's whole log is copied again
				rec.Lacks = false
				rec.Plain = false
			}
			rec.State = state
			rec.Error = ""
		})
		if err != nil {
			return err
		}
	}

	if fresh && (r.hasCut || r.hasRestart) {
		// Offsets above the cut no longer count as ever shown.
		p.live.Retract()
		cp = nil
	}
	done := pipeline.Done{Inspected: suspect, Recopy: r.rebuild != nil || r.room != nil} // the re-read has covered the suspect
	if fresh && (r.hasCut || r.hasRestart) {
		done.Cut = &t.Position
	}
	if r.rebuild != nil && rec.Shadow == nil {
		done.Window = pipeline.ParkWindow
	}
	p.mu.Lock()
	// p.awaits is the offset up to which records must still be mirrored, so that each dead batch is followed by a live copy (H1).
	switch {
	case fresh && r.hasRestart:
		p.awaits = 0 // The log starts over, so no live record precedes the dead batches any more.
	case r.rebuild != nil && !r.rebuild.keep:
		p.awaits = 0 // The whole log is rebuilt, which has the same effect.
	}
	p.pipe.Advance(done)
	p.mu.Unlock()

	// A new owner takes up what earlier ones have left in the spool, because the source may not be there to send it again. Those records
	// continue the log only if that is neither cut, emptied nor being rebuilt.
	logContinues := b.Shadow == nil && !r.hasCut && !r.hasRestart
	if !m.Known && logContinues {
		if err := p.pipe.RestoreWindow(ctx, window.Start{Offset: t.Position, Floor: t.VEnd, Epoch: t.Epoch}); err != nil && !canceled(ctx) {
			p.slog.Warn("the spool can't be read: its records are fetched from the source again", "err", err)
		}
	}

	if state == epoch.StateULERecovery {
		p.mu.Lock()
		defer p.mu.Unlock()
		if is[recovering](p.state) {
			p.slog.Info("state", "to", state, "v", t.VEnd)
			// The checkpoint is left out, because its end was cut. A reader above the new end is now out of range, and
			// must not be told to wait (H12).
			p.state = &awaiting{afterCut{p.Partition, &resumption{dst: dst, t: t}}}
			p.live.Retract()
		}
		return nil
	}
	p.resume(dst, fresh, t, cp)
	if r.room != nil { // the pipeline had to learn that the log is empty
		p.mu.Lock()
		defer p.mu.Unlock()
		p.doubt(regen{why: "room", room: &roomStep{emptied: true, read: ph.End}})
	}
	return nil
}

// takenOn returns the record's book with next in place of l, and the pairs lowered to match. It also returns next, with
// its shown epoch raised if necessary.
func (p *recovering) takenOn(rec *ledger.PartitionState, l, next *epoch.Log, dst conns.Leader) (epoch.Book, *epoch.Log) {
	b := epochstate.Of(rec, "")
	if genOf(next) == genOf(l) {
		return b, next
	}
	src, _ := p.leaders()
	next = p.raised(next, src.Epoch, dst.Epoch)
	if rec.Shadow != nil {
		return b.WithWork(next), next
	}
	return epochstate.Lowered(b, l, next), next
}

// resume puts the partition to work at t.
func (p *Partition) resume(dst conns.Leader, fresh bool, t destlog.Tail, cp *ledger.Checkpoint) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !is[recovering](p.state) {
		return
	}
	p.everRan = true
	if fresh {
		p.live.Forget(t.P)
	}
	if cp != nil {
		if last, shown := p.live.Tail(), cp.Shown(p.rec); shown > last.EverShown {
			last.EverShown = shown
			p.live.Publish(last)
		}
	}
	p.failIfRecreated()
	p.pipe.KeepBelow(p.begunThere())
	p.pipe.Start(pipeline.From{Tail: t, Leader: dst, Fresh: fresh, CaughtUp: p.caughtOnce})
	p.state = &running{Partition: p, bump: p.near(p.src.Epoch, p.rec.Work(), dst.Epoch)}
	p.look() // the destination's leader may have changed again
}

// continued makes a new generation behind the last live batch, if one is needed; else it returns l itself.
func (p *recovering) continued(
	ctx context.Context,
	c *kconn.Conn,
	r *regen,
	l *epoch.Log,
	dst conns.Leader,
	ph destlog.Ends,
	got epoch.Recovered,
	anchor *epoch.Checkpoint,
) (_ *epoch.Log, _ destlog.Tail, err error) {
	t := destlog.Tail{
		VEnd:     got.VEnd,
		ChainEnd: got.LastChainEnd,
		P:        max(got.LivePEnd, 0),
		Position: got.Position,
		Epoch:    got.LastEpoch,
		Open:     got.Open,
		OpenAt:   got.Open,
		Gen:      -1,
	}
	switch got.Basis {
	case epoch.BasisLog:
		if s := &l.Spans[got.Last.Span]; s.Kind == epoch.Mirrored {
			t.Gen = s.Gen
		}
	case epoch.BasisCheckpoint:
		t.Gen = anchor.Gen
		t.P = anchor.P
	default:
		t.P = min(l.Open().PStart, ph.End)
	}

	if p.compacted {
		p.mu.Lock()
		p.awaits = max(p.awaits, got.Dead.AheadEnd)
		p.mu.Unlock()
	}
	if p.compacted && got.Dead.Any() && !r.hasRestart {
		// The cleaner would keep the dead batches in place of live records (H1), so the log is rebuilt.
		p.slog.Warn("on this compacted topic hidden batches follow mirrored records, and compaction would keep them instead",
			"copies", got.Dead.SameBelow, "other", got.Dead.Foreign)
		r.force = true
		r.rebuild = r.rebuild.merge(&rebuild{keep: got.Dead.Foreign == 0 && got.Dead.LowestV >= 0, from: got.Dead.LowestV})
	}
	if r.rebuild != nil && r.rebuild.keep {
		r.rebuild.from, err = p.dest.RoundDown(ctx, c, l, dst, ph.End, got.VEnd, r.rebuild.from)
		if err != nil {
			return nil, t, err
		}
	}

	if !got.NewGeneration && !r.force {
		t.Position = max(t.Position, l.Start)
		return l, t, nil
	}
	if r.why == "" || r.why == "take-over" || r.why == "connection" {
		p.slog.Info("recovered", "basis", got.Basis, "why", got.Why, "vEnd", got.VEnd, "position", got.Position, "lost", got.Lost)
	}
	gen, err := l.NextGeneration(nil)
	if err != nil {
		return nil, t, fault.ForGood(fault.Ledger, "%w", err)
	}
	l = l.DropBelow(ph.Start)
	if r.hasRestart {
		n, err := l.Restart(r.restart, ph.End, dst.Epoch, gen)
		if err != nil {
			return nil, t, fault.New(fault.Ledger, "%w", err)
		}
		return n, destlog.Tail{VEnd: r.restart, ChainEnd: r.restart, P: ph.End, Position: r.restart, Epoch: -1, Gen: -1}, nil
	}

	cut := t.Position
	if r.hasCut {
		cut = min(cut, r.cut)
		if cut < got.VEnd {
			cut, err = p.dest.RoundDown(ctx, c, l, dst, ph.End, got.VEnd, cut)
			if err != nil {
				return nil, t, err
			}
		}
	}
	n, err := l.Cut(cut, ph.End, dst.Epoch, gen)
	if err == nil && n.Open().VStart < t.VEnd {
		n, err = l.CutLive(cut, ph.End, dst.Epoch, gen)
	}
	if err != nil {
		return nil, t, fault.New(fault.Ledger, "%w", err)
	}
	n = n.WithLiveEnd(t.P)
	vs := n.Open().VStart // at most cut, and no higher than any span that the cut removes (H5)
	if r.truncated && vs < n.Start {
		// The source has records at the cut, which a higher log start would hide.
		c := *n
		c.Start = vs
		n = &c
	}

	if t.VEnd > vs { // live records were cut: the last live batch is another one
		t, err = p.dest.LastBelow(ctx, c, n, dst, ph)
		if err != nil {
			return nil, t, err
		}
	} else if !r.hasCut {
		// The span begins lower if it replaces an empty one, but only markers and aborted records lie in between. Readers
		// have passed those, the spool goes on behind them, and the source may not be there to send them again (Z3).
		vs = cut
		n.Chain = l.Chain.Truncate(cut)
	}
	t.Epoch = n.Chain.Newest()
	// The position never lies below the source's log start. A fetch at the start also returns a batch that begins below
	// it (F8).
	t.Position = max(vs, n.Start)
	return n, t, nil
}
