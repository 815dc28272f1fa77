package mirror

import (
	"context"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kconn"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/window"
)

// recovering is the state after a take-over or any doubt about the end of the
// destination's log. Nothing is fetched or written until that end has been read again.
type recovering struct {
	*Partition
	regen *regen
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
	if o.hasCut {
		if m.hasCut {
			m.cut = min(m.cut, o.cut)
		} else {
			m.hasCut, m.cut = true, o.cut
		}
	}
	if o.hasRestart {
		m.hasRestart, m.restart = true, o.restart
	}
	if o.why != "" {
		m.why = o.why
	}
	return &m
}

// step re-reads the destination's tail and takes up work there.
// A new generation is in the ledger before anything is fetched or written.
func (p *recovering) step(ctx context.Context) error {
	p.mu.Lock()
	p.reload()
	r := p.regen.merge(regen{}) // a copy, because the steps below add to it
	dst, rec, l := p.dst, p.rec, p.log
	m, suspect := p.memory(), p.suspect
	p.mu.Unlock()
	if err := p.reachable(rec, dst); err != nil {
		return err
	}
	cp := p.usable(rec)
	var next *epoch.Log
	var b epoch.Book
	var t tail
	lost := false
	ph, err := p.readEnds(ctx, dst, l, m, cp)
	if err != nil {
		return err
	}
	err = p.eng.dst.With(ctx, dst.addr, func(c *kconn.Conn) (err error) {
		p.missedTombstones(r, rec, cp)
		p.nowCompacted(r, rec)
		if next, t, err = p.continued(ctx, c, r, l, dst, ph, cp, m); err != nil {
			return err
		}
		b, next = p.takenOn(rec, l, next, dst)
		if rec.Shadow != nil {
			if b, lost, err = p.viewLost(ctx, c, b, dst, ph); err != nil {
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
	fresh := genOf(next) != genOf(l)
	state := epoch.StateMirroring
	if r.ule || rec.State == epoch.StateULERecovery || rec.State == epoch.StateFailed && rec.Previous == epoch.StateULERecovery {
		state = epoch.StateULERecovery
	}
	if fresh || lost || rec.State != state {
		if fresh {
			p.met.generation(r.why)
			o := next.Open()
			p.slog.Info("new generation", "why", r.why, "gen", o.Gen, "v", o.VStart, "p", o.PStart, "epoch", o.PEpoch)
		}
		err := p.put(ctx, func(rec *ledger.Record) {
			cut := fresh && (r.hasCut || r.hasRestart) && rec.Shadow == nil
			restarted := fresh && r.hasRestart && rec.Shadow == nil
			setBook(rec, b)
			if cut {
				rec.CutAt = rec.StateEpoch
			}
			if p.compacted && (r.rebuild != nil || fresh && r.hasRestart) {
				rec.CopyFrom = time.Now().UTC()
			}
			if restarted {
				// An emptied log begins another history. No earlier pair, in this ledger or in the other cluster's, may
				// apply to it (H7).
				rec.Lineage, rec.Past, rec.Pairs = newLineage(), nil, nil
				rec.Lacks, rec.Plain = false, false // the source's whole log is copied again
			}
			rec.State, rec.Error = state, ""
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
	p.mu.Lock()
	if fresh && (r.hasCut || r.hasRestart) {
		p.mayShow = t.position
	}
	if fresh && r.hasRestart || r.rebuild != nil && !r.rebuild.keep {
		p.awaits = 0 // no live record precedes the dead batches any more
	}
	if p.suspect == suspect {
		p.suspect = nil // the re-read has covered it
	}
	if r.rebuild != nil {
		p.caught = time.Time{}
		if rec.Shadow == nil {
			p.park()
		}
	}
	p.mu.Unlock()
	if !m.known && b.Shadow == nil && !r.hasCut && !r.hasRestart {
		if err := p.restoreWindow(ctx, rec, window.Start{Offset: t.position, Floor: t.vEnd, Epoch: t.epoch}); err != nil && !canceled(ctx) {
			p.slog.Warn("the spool can't be read: its records are fetched from the source again", "err", err)
		}
	}
	if state == epoch.StateULERecovery {
		p.mu.Lock()
		defer p.mu.Unlock()
		if is[recovering](p.state) {
			p.slog.Info("state", "to", state, "v", t.vEnd)
			// The checkpoint is left out, because its end was cut. A reader above the new end is now out of range, and
			// must not be told to wait (H12).
			p.state = &awaiting{afterCut{p.Partition, &resumption{dst: dst, t: t}}}
			p.todo = todo{advance: -1, err: p.todo.err}
			p.live.Retract()
		}
		return nil
	}
	p.resume(dst, fresh, t, cp)
	p.kick()
	return nil
}

// takenOn returns the record's book with next in place of l, and the pairs lowered to match. It also returns next, with
// its shown epoch raised if necessary.
func (p *recovering) takenOn(rec *ledger.Record, l, next *epoch.Log, dst leader) (epoch.Book, *epoch.Log) {
	b := bookOf(rec, "")
	if genOf(next) == genOf(l) {
		return b, next
	}
	src, _ := p.leaders()
	next = p.raised(next, src.epoch, dst.epoch)
	if rec.Shadow != nil {
		return b.WithWork(next), next
	}
	return lowered(b, l, next), next
}

// resume puts the partition to work at t.
func (p *Partition) resume(dst leader, fresh bool, t tail, cp *ledger.Checkpoint) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !is[recovering](p.state) {
		return
	}
	o := p.log.Open()
	p.everRan = true
	p.gen, p.tail = o.Gen, t
	p.tail.under = o.Gen
	p.recent.dropFrom(t.p)
	p.expected = max(t.p, o.PStart)
	if fresh {
		p.unsure = -1
		p.live.Forget(t.p)
	}
	p.errOp = ""
	p.produceTry, p.writeWait = 0, time.Time{}
	p.drain = false
	p.todo.ask = nil
	p.walk.open = openTxns{}
	p.dropQueue()
	if t.openAt {
		p.forgetOpen()
	}
	if cp != nil {
		if last, shown := p.live.Tail(), cp.Shown(p.rec); shown > last.EverShown {
			last.EverShown = shown
			p.live.Publish(last)
		}
	}
	if p.dst.epoch != dst.epoch || p.dst.broker != dst.broker {
		// The destination's leader has changed again.
		p.state = &recovering{Partition: p, regen: &regen{why: "leader_epoch"}}
		return
	}
	p.state = &running{p}
	p.failIfRecreated()
	p.publish()
	if p.near(p.src.epoch, p.log, dst.epoch) {
		p.todo.bump = true
	}
}

// continued finds the last live batch and makes a new generation behind it, if
// one is needed; else it returns l itself.
func (p *recovering) continued(ctx context.Context, c *kconn.Conn, r *regen, l *epoch.Log, dst leader, ph physical, cp *ledger.Checkpoint, m memory) (*epoch.Log, tail, error) {
	got, anchor, err := p.reread(ctx, c, l, dst, ph, cp, m)
	if err != nil {
		return nil, tail{}, err
	}
	if p.compacted && !m.known && !r.hasRestart {
		if err := p.givenUpBefore(ctx, c, l, dst, ph, cp, &got); err != nil {
			return nil, tail{}, err
		}
	}
	t := tail{vEnd: got.VEnd, chainEnd: got.LastChainEnd, p: max(got.LivePEnd, 0), position: got.Position, epoch: got.LastEpoch, open: got.Open, openAt: got.Open, gen: -1}
	switch got.Basis {
	case epoch.BasisLog:
		if s := &l.Spans[got.Last.Span]; s.Kind == epoch.Mirrored {
			t.gen = s.Gen
		}
	case epoch.BasisCheckpoint:
		t.gen, t.p = anchor.Gen, anchor.P
	default:
		t.p = min(l.Open().PStart, ph.end)
	}
	if p.compacted {
		p.mu.Lock()
		p.awaits = max(p.awaits, got.Dead.AheadEnd)
		p.mu.Unlock()
	}
	if p.compacted && got.Dead.Any() && !r.hasRestart {
		p.slog.Warn("on this compacted topic dead batches lie behind mirrored records, and the cleaner would keep them instead", "copies", got.Dead.SameBelow, "other", got.Dead.Foreign)
		r.force = true
		r.rebuild = r.rebuild.merge(&rebuild{keep: got.Dead.Foreign == 0 && got.Dead.LowestV >= 0, from: got.Dead.LowestV})
	}
	if r.rebuild != nil && r.rebuild.keep {
		if r.rebuild.from, err = p.roundDown(ctx, c, l, dst, ph.end, got.VEnd, r.rebuild.from); err != nil {
			return nil, t, err
		}
	}
	if !got.NewGeneration && !r.force {
		t.position = max(t.position, l.Start)
		return l, t, nil
	}
	if r.why == "" || r.why == "take-over" || r.why == "connection" {
		p.slog.Info("recovered", "basis", got.Basis, "why", got.Why, "vEnd", got.VEnd, "position", got.Position, "lost", got.Lost)
	}
	gen, err := l.NextGeneration(nil)
	if err != nil {
		return nil, t, failForGood(reasonLedger, "%w", err)
	}
	l = l.DropBelow(ph.start)
	if r.hasRestart {
		n, err := l.Restart(r.restart, ph.end, dst.epoch, gen)
		if err != nil {
			return nil, t, fail(reasonLedger, "%w", err)
		}
		return n, tail{vEnd: r.restart, chainEnd: r.restart, p: ph.end, position: r.restart, epoch: -1, gen: -1}, nil
	}
	cut := t.position
	if r.hasCut {
		if cut = min(cut, r.cut); cut < got.VEnd {
			if cut, err = p.roundDown(ctx, c, l, dst, ph.end, got.VEnd, cut); err != nil {
				return nil, t, err
			}
		}
	}
	n, err := l.Cut(cut, ph.end, dst.epoch, gen)
	if err == nil && n.Open().VStart < t.vEnd {
		n, err = l.CutLive(cut, ph.end, dst.epoch, gen)
	}
	if err != nil {
		return nil, t, fail(reasonLedger, "%w", err)
	}
	n = n.WithLiveEnd(t.p)
	vs := n.Open().VStart // at most cut, and lower where H5 requires it
	if r.truncated && vs < n.Start {
		c := *n
		c.Start = vs
		n = &c
	}
	if t.vEnd > vs { // live records were cut: the last live batch is another one
		if t, err = p.lastBelow(ctx, c, n, dst, ph); err != nil {
			return nil, t, err
		}
	}
	t.epoch = n.Chain.Newest()
	// The position never lies below the source's log start. A fetch at the start also returns a batch that begins below
	// it (F8).
	t.position = max(vs, n.Start)
	return n, t, nil
}
