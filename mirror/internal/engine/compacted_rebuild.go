package engine

import (
	"context"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/destlog"
	"github.com/lockstep-kafka/lockstep/mirror/internal/epochstate"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
	"github.com/lockstep-kafka/lockstep/mirror/internal/groups"
	"github.com/lockstep-kafka/lockstep/mirror/internal/pipeline"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// Clients see only live records. The others are dead, as after a cut or a write that landed twice. When the log cleaner could keep a dead
// record instead of a live one with the same key, a compacted partition is rebuilt (H1, H15). The mirror writes a second log, the shadow
// ([epoch.Shadow]), while readers go on seeing the old one, the shown log. During that time the pipeline writes the shadow like any other
// log. This file begins a shadow, keeps serving the shown log, and switches over.

// compaction is the part of a partition's state that only compacted topics need.
type compaction struct {
	caughtOnce time.Time // when the log had last caught up, as of the last recovery and counting the checkpoint
	// awaits is the end of the dead batches whose live copies are still to come (H1).
	// Until then no checkpoint is written, and a stop makes a local copy. If a later
	// leader epoch begins below it, the copies won't come.
	awaits int64
	heldAt time.Time      // when the cleaner was last found held back
	anew   groups.Rebuild // the last switch to a shadow
}

// rebuild asks for a shadow.
type rebuild struct {
	keep bool  // keep the log below from: the dead batches are only copies of live ones
	from int64 // where the shadow begins, if keep is set
}

// merge returns a request that covers both. Either may be nil.
func (r *rebuild) merge(o *rebuild) *rebuild {
	switch {
	case r == nil:
		return o
	case o == nil || !r.keep:
		return r
	case !o.keep:
		return o
	}
	return &rebuild{keep: true, from: min(r.from, o.from)}
}

// beside adds a new shadow to b, the book that recovery is about to write. If b already has a shadow, the new one
// replaces it.
func (p *recovering) beside(
	ctx context.Context,
	c *kconn.Conn,
	r *regen,
	b epoch.Book,
	dst conns.Leader,
	ph destlog.Ends,
) (epoch.Book, destlog.Tail, error) {
	s := epoch.ShadowStart{From: r.rebuild.from, Keep: r.rebuild.keep, Target: b.Log.Open().VStart, PEnd: ph.End, PEpoch: dst.Epoch}
	if b.Shadow != nil {
		s.Target = max(s.Target, b.Shadow.Target)
	}
	if !s.Keep {
		src, _ := p.leaders()
		err := p.withSource(ctx, src, func(ctx context.Context, c *kconn.Conn) (err error) {
			s.From, err = conns.ListOffset(ctx, c, p.topic, p.partition, src.Epoch, conns.Earliest)
			return err
		})
		if err != nil {
			return b, destlog.Tail{}, err
		}
	}
	return p.besideAt(ctx, c, b, s, dst, ph)
}

func (p *Partition) besideAt(
	ctx context.Context,
	c *kconn.Conn,
	b epoch.Book,
	s epoch.ShadowStart,
	dst conns.Leader,
	ph destlog.Ends,
) (_ epoch.Book, t destlog.Tail, err error) {
	s.Gen, err = b.NextGeneration(-1)
	if err != nil {
		return b, t, fault.ForGood(fault.Ledger, "%w", err)
	}
	b, err = b.Beside(s)
	if err != nil {
		return b, t, fault.New(fault.Ledger, "%w", err)
	}
	o := b.Work().Open()
	t = destlog.Tail{VEnd: o.VStart, ChainEnd: o.VStart, P: ph.End, Position: o.VStart, Epoch: -1, Gen: -1}
	if s.Keep {
		t, err = p.dest.LastBelow(ctx, c, b.Work(), dst, ph)
		if err != nil {
			return b, t, err
		}
		t.Position = max(o.VStart, b.Work().Start)
		t.Epoch = b.Work().Chain.Newest()
	}
	p.met.generation("shadow")
	p.slog.Warn("the compacted topic is rebuilt, and clients read the old copy until that is done",
		"from", o.VStart, "until", s.Target, "local", s.Local, "gen", o.Gen, "p", o.PStart)
	return b, t, nil
}

// viewLost checks whether the destination has lost records of the shown log while the shadow was being built. If so, it
// cuts the shown log there and returns true.
func (p *Partition) viewLost(
	ctx context.Context,
	c *kconn.Conn,
	b epoch.Book,
	dst conns.Leader,
	ph destlog.Ends,
) (epoch.Book, bool, error) {
	l := b.Log
	o := l.Open()
	v := destlog.Ends{Start: ph.Start, End: ph.End, Bound: ph.End}
	if o.PEpoch != dst.Epoch {
		_, end, err := conns.EndOfEpoch(ctx, c, p.topic, p.partition, dst.Epoch, o.PEpoch)
		if err != nil {
			return b, false, err
		}
		if end >= 0 {
			v.Bound = min(v.Bound, end)
		}
	}
	if v.Bound >= o.PStart {
		return b, false, nil
	}
	v.End = v.Bound
	got, _, err := p.reread(ctx, c, l, dst, v, nil, destlog.Written{Unsure: -1})
	if err != nil {
		return b, false, err
	}
	gen, err := b.NextGeneration(-1)
	if err == nil {
		b, err = b.ViewLost(epoch.CutTo{T: min(got.Position, o.VStart), PEnd: ph.End, PEpoch: dst.Epoch, Gen: gen})
	}
	if err != nil {
		return b, false, fault.New(fault.Ledger, "%w", err)
	}
	p.slog.Warn("the destination lost visible records while the compacted topic was being rebuilt",
		"from", b.Log.Open().VStart, "was", o.VStart)
	return b, true, nil
}

// shadowing reports whether a shadow is being built. mu is held.
func (p *Partition) shadowing() bool { return p.rec != nil && p.rec.Shadow != nil }

// prepare suspends compaction and finds the end of the shown log. Nothing is fetched for a shadow before that.
func (p *running) prepare(ctx context.Context) error {
	if err := p.holdCleaner(ctx); err != nil {
		return err
	}
	p.mu.Lock()
	rec, dst := p.rec, p.dst
	p.mu.Unlock()
	t, err := p.dest.ViewTail(ctx, rec, dst)
	if err != nil {
		return err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.rec == rec {
		p.pipe.Advance(pipeline.Done{Prepared: &t})
	}
	return nil
}

// switchOver replaces the shown log with the shadow. No write is in flight. It first asks the source how much of the
// shown log it still has, because the epoch chain is kept up to there.
func (p *running) switchOver(ctx context.Context) error {
	p.mu.Lock()
	rec := p.rec
	src := p.src
	shown := p.look().Shown
	due := p.pipe.Needs().Switch
	p.mu.Unlock()
	if !due { // the destination has changed its leader meanwhile
		return nil
	}
	self, _ := p.eng.Clusters()
	b := epochstate.Of(rec, self)
	end := b.Log.Open().VStart
	start := max(b.Log.Start, b.Log.Spans[0].VStart)
	x := &epoch.Truncation{
		Chain: b.Log.Chain.AdvanceStart(b.Log.Start), Position: end, VEnd: shown.VEnd, RereadEnd: end, Start: start,
		Support: p.eng.Unclean(p.topic), Compacted: true,
	}
	x.Ask()
	var step epoch.TruncStep
	err := p.withSource(ctx, src, func(ctx context.Context, c *kconn.Conn) (err error) {
		step, err = p.truncation(ctx, c, x, src)
		return err
	})
	if err == nil {
		err = p.mayCut(step, start, shown.VEnd)
	}
	if err != nil {
		return err
	}
	t := end
	switch step.Do {
	case epoch.TruncFail:
		return p.truncated(step)
	case epoch.TruncGoOn:
		p.pipe.Advance(pipeline.Done{Compared: true})
		if p.pipe.Snapshot().Tail.Position < rec.Shadow.Target {
			return nil
		}
	case epoch.TruncRestart:
		t = min(step.T, end)
	default:
		t = min(step.T, end)
	}
	if b.WantsAnew(t) {
		p.mu.Lock()
		defer p.mu.Unlock()
		if p.rec == rec && p.look().Flowing {
			p.slog.Warn("the source lost records that are shown here: the compacted topic is rebuilt", "from", t, "was", end)
			p.doubt(regen{why: "source_cut", force: true, rebuild: &rebuild{}})
		}
		return nil
	}
	live := step.Do == epoch.TruncULE || step.Do == epoch.TruncShadow
	b, err = b.Switch(t)
	if err != nil {
		return fault.New(fault.Ledger, "%w", err)
	}
	release := p.pipe.HoldWrites()
	if release == nil {
		return nil // the destination has changed its leader, or a new batch from the source is in flight
	}
	defer release()
	if live {
		p.live.Retract()
		b.State = epoch.StateULERecovery
	}
	err = p.put(ctx, func(r *ledger.PartitionState) {
		epochstate.Set(r, b)
		if t < end {
			r.CutAt = r.StateEpoch
		}
	})
	if err != nil {
		return err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	// After a doubt, recovery reads the tail again and finds the state in the ledger.
	awaits := live && p.pipe.Halt()
	tail := p.pipe.Snapshot().Tail
	p.slog.Info("the compacted topic is rebuilt, and clients read the new copy",
		"v", tail.VEnd, "was", end, "cut", t, "gen", b.Log.Open().Gen)
	p.live.Forget(0)
	p.anew = groups.Rebuild{Done: true, Gen: b.Log.Open().Gen, At: t}
	done := pipeline.Done{Switched: true}
	if t < end {
		done.Cut = &tail.Position
	}
	p.pipe.Advance(done)
	if awaits {
		p.become(&awaiting{afterCut{p.Partition, &resumption{dst: p.dst, t: tail}}})
	}
	p.wake.Wake()
	return nil
}

// missedTombstones asks for a shadow if the mirror has not caught up with a compacted source for longer than the source
// keeps tombstones. Keys that were deleted there would otherwise live on here (M26). A log that has never caught up is
// still the first copy, for which the pipeline can only warn.
func (p *recovering) missedTombstones(r *regen, rec *ledger.PartitionState, cp *ledger.Checkpoint) {
	p.mu.Lock()
	last := p.look().Caught
	if cp != nil && cp.CaughtUp.After(last) {
		last = cp.CaughtUp
	}
	p.caughtOnce = last
	p.mu.Unlock()
	switch {
	case last.IsZero():
		return // The mirror has never caught up, so this is still the first copy.
	case rec.Shadow != nil:
		return // A rebuild is under way already.
	case r.hasRestart, r.rebuild != nil && !r.rebuild.keep:
		return // This recovery copies the whole log again anyway: it empties the log, or rebuilds it and keeps nothing.
	}
	if away := time.Since(last); epoch.TombstonesMissed(p.compacted, away.Milliseconds(), p.keepTombs.Milliseconds()) {
		p.slog.Warn("the mirror was away for longer than the source keeps tombstones: the compacted topic is rebuilt",
			"away", away, "delete.retention.ms", p.keepTombs.Milliseconds())
		r.force = true
		r.rebuild = &rebuild{}
	}
}

// nowCompacted asks for a shadow if the topic has become compacted, and batches that were cut or given up earlier may
// follow live records (M17, H1).
func (p *recovering) nowCompacted(r *regen, rec *ledger.PartitionState) {
	if p.compacted && epochstate.Of(rec, "").Unlooked() && !r.hasRestart {
		p.slog.Warn("the topic is compacted now, and may hold hidden records that compaction would keep: it is rebuilt")
		r.force = true
		r.rebuild = &rebuild{}
	}
}

// givenUpBefore runs GivenUp for a new owner. It starts at the checkpoint, because the former owner wrote that only
// when all earlier dead batches had live copies. This doesn't hold within a shadow. There it starts at the shadow's
// first own span, because the shadow is itself the copy of the batches before it.
func (p *recovering) givenUpBefore(
	ctx context.Context,
	c *kconn.Conn,
	l *epoch.Log,
	dst conns.Leader,
	ph destlog.Ends,
	cp *ledger.Checkpoint,
	r *epoch.Recovered,
) error {
	p.mu.Lock()
	from := int64(0)
	switch {
	case p.shadowing():
		from = ownSpan(epochstate.Of(p.rec, "")).PStart
	case cp != nil:
		from = cp.P
	}
	p.mu.Unlock()
	return p.dest.GivenUp(ctx, c, l, dst, ph, from, r)
}

// inspect reads another writer's batches in a compacted partition, and asks for a shadow if they could displace live
// records (H1).
func (p *running) inspect(ctx context.Context) error {
	p.mu.Lock()
	s := p.look().Suspect
	dst := p.dst
	chain := p.rec.Work().Chain
	p.mu.Unlock()
	var dead *rebuild
	awaits := int64(0)
	err := p.eng.dst.With(ctx, dst.Addr, func(c *kconn.Conn) error {
		return conns.ReadBatches(ctx, c, dst.Of(p.topic, p.partition), s.From, s.To, func(raw protocol.Batch) error {
			b := logread.Header(raw)
			if err := destlog.CountV(raw, &b); err != nil {
				return err
			}
			d := deadBehind(chain, b, s.From, s.V)
			dead = dead.merge(d)
			// A dead batch that needs no rebuild (d is nil) may be a former owner's copy of source records, which its stamp shows. It is
			// harmless only once this mirror has written the same records behind it, so awaits notes the source offset at which they end.
			mirrored := b.Stamped && !b.Control && b.Flags&epoch.FlagHidden == 0
			if d == nil && b.P >= s.From && mirrored {
				awaits = max(awaits, b.V+max(b.Count, b.VCount, 1))
			}
			return nil
		})
	})
	if err != nil {
		return err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.look().Suspect == s {
		p.awaits = max(p.awaits, awaits)
		if dead == nil {
			p.pipe.Advance(pipeline.Done{Inspected: s})
		} else { // suspect stays until the shadow is in the ledger: an earlier stop must find it too
			p.slog.Warn("another writer appended to this compacted topic, and compaction would keep its records instead of mirrored ones",
				"from", s.From, "to", s.To)
			p.doubt(regen{why: "dead_behind", force: true, rebuild: dead})
		}
	}
	return nil
}

// deadBehind returns the rebuild that dead batch b makes necessary, or nil. The cleaner keeps the later record of a key
// (H1), so dead records are harmless only if live copies follow them. Mirroring continues at virtual offset v, and
// batches below physical offset p are ignored.
func deadBehind(chain epoch.Chain, b epoch.Batch, p, v int64) *rebuild {
	// The stamp in a mirrored batch's header has its source offset (V) and leader epoch. If the log has the same epoch at that offset, the
	// batch holds the same records.
	same := b.Stamped && chain.At(b.V) == b.Epoch
	switch {
	case b.P < p:
		return nil // The batch lies before the range that is inspected.
	case b.Control, b.Stamped && b.Flags&epoch.FlagHidden != 0:
		return nil // Neither a transaction marker nor Lockstep's own padding (FlagHidden) can displace a live record.
	case same && b.V >= v:
		return nil // The mirror has yet to copy the same records, so their live copies will follow.
	}
	return &rebuild{keep: same, from: b.V}
}
