package engine

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/destlog"
	"github.com/lockstep-kafka/lockstep/mirror/internal/epochstate"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
	"github.com/lockstep-kafka/lockstep/mirror/internal/pipeline"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topics"
)

// aligning is the state LOG_ALIGNMENT of a first start or a failback. It closes the
// partition to clients' writes and cuts the log to what it shares with the source.
// [epoch.Alignment] decides the steps.
type aligning struct {
	afterCut
	since time.Time
	al    *epoch.Alignment
	early *sourceStart // the answer that askAhead got in the previous step, or nil
	front int64        // the broker's log start when al.Local was read
}

func (p *aligning) next() job { return p.step }

// step takes one step of LOG_ALIGNMENT. Its decisions are in the ledger, and a new owner can look up everything else
// again.
func (p *aligning) step(ctx context.Context) error {
	p.mu.Lock()
	p.reload()
	rec := p.rec
	src := p.src
	dst := p.dst
	if p.al != nil && p.al.Local != nil && p.al.Local.PEpoch != dst.Epoch {
		p.al = nil // the log was read under another leader
	}
	if p.al == nil {
		p.al = &epoch.Alignment{Compacted: p.compacted, Away: -1, AwaySource: -1, KeepTombs: p.keepTombs.Milliseconds()}
	}
	al, early := p.al, p.early
	p.early = nil // only the step that follows may use it
	p.mu.Unlock()

	if err := destlog.Reachable(rec, dst); err != nil {
		return err
	}
	self, source := p.eng.Clusters()
	if self == "" || source == "" || !src.Known {
		return errNotKnown
	}
	al.Book = epochstate.Of(rec, self)
	al.Cluster = source
	al.TopicID = epochstate.IDText(src.ID)
	al.Discard = rec.DiscardLocal
	al.Book.Self.TopicID = epochstate.IDText(dst.ID)
	al.Discard = al.Discard || p.leftEmpty(rec, al.Record, src.ID)
	al.Transactions = true

	step := al.Next()
	switch step.Do {
	case epoch.AlignGate:
		var awaited []string
		if !p.unwritten() {
			awaited = p.instances()
		}
		al.GateClosed = p.waitFor(ctx, awaited, awaitPause)
		return nil
	case epoch.AlignReadLocal:
		return p.alignLocal(ctx, al, rec, dst)
	case epoch.AlignRepair:
		al.Local = nil
		return p.repair(ctx, rec, dst, step.Repair)
	case epoch.AlignReadPair:
		if !p.configured(ctx, rec.Log.Open()) {
			return nil
		}
		p.askAhead(ctx, al, src)
		p.away(al, rec)
		return ctx.Err()
	case epoch.AlignRound:
		return p.alignRound(ctx, al, rec, dst, step.T)
	case epoch.AlignWait:
		al.Record = nil
		p.waitFor(ctx, []string{step.Why}, 10*awaitPause)
		return nil
	case epoch.AlignCut:
		if step.Pair.None() && !al.Discard && replaced(rec, source, src.ID) {
			// Without a pair the cut would drop the whole log, whose records now exist only here.
			return fault.ForGood(fault.Recreated, "the source topic was deleted and created again: %s", topics.Choices(p.topic))
		}
		return p.alignCut(ctx, al, step, src, dst, early)
	case epoch.AlignEndTxns:
		al.Local = nil
		return p.endLocalTxns(ctx)
	case epoch.AlignAbort:
		return p.alignAbort(ctx, al, step.Pair.LeftOut())
	case epoch.AlignTxns:
		return p.alignTxns(ctx, al, step, dst)
	case epoch.AlignInstances:
		al.Taken = p.waitFor(ctx, p.instances(), awaitPause)
		return nil
	case epoch.AlignMirror:
		return p.mirroring(ctx)
	case epoch.AlignFail:
		return p.alignFailed(al, step)
	}
	return fault.New(fault.Ledger, "LOG_ALIGNMENT can't go on: step %d, %s", step.Do, step.Why)
}

// sourceStart is where the source's log starts, as its leader said.
type sourceStart struct {
	from conns.Leader
	at   int64
	end  int64 // 0 unless it is the partition's first leader, and has told its end
	err  error
}

var errNotAsked = errors.New("the source's leader was not asked")

// of returns the log start, provided that src is the leader that was asked.
func (s *sourceStart) of(src conns.Leader) (int64, error) {
	if s == nil || s.from != src {
		return 0, errNotAsked
	}
	return s.at, s.err
}

// askAhead reads the partition's record in the source's ledger. In parallel it asks for the source's log start, because
// the cut needs it and usually comes next. It keeps that answer only if the source has no record: a Lockstep there
// could have replaced the log between the two answers (H7).
func (p *aligning) askAhead(ctx context.Context, al *epoch.Alignment, src conns.Leader) {
	early := &sourceStart{from: src, err: errNotAsked}
	var asking sync.WaitGroup
	if src.Broker >= 0 {
		asking.Go(func() {
			early.at, early.err = p.sourceOffset(ctx, src, conns.Earliest)
		})
	}
	if src.Broker >= 0 && src.Epoch == 0 && al.Book.Log.Open() == nil {
		asking.Go(func() {
			if end, err := p.sourceOffset(ctx, src, conns.Latest); err == nil {
				early.end = end
			}
		})
	}
	r := p.eng.SourceLedger(ctx, p.topic, p.partition)
	asking.Wait()
	al.Record = &r
	if r.Reading != epoch.Absent {
		return
	}
	p.mu.Lock()
	p.early = early
	p.mu.Unlock()
}

// away finds out for how long this log has not followed the source, because it may have missed tombstones meanwhile
// (M26). It uses the local checkpoint, and the time at which the source stopped mirroring from here.
func (p *aligning) away(al *epoch.Alignment, rec *ledger.PartitionState) {
	if cp := p.usable(rec); cp != nil && !cp.CaughtUp.IsZero() {
		al.Away = max(time.Since(cp.CaughtUp).Milliseconds(), 0)
	}
	if at := al.Record.StoppedAt; at > 0 {
		al.AwaySource = max(time.Since(time.UnixMilli(at)).Milliseconds(), 0)
	}
}

func (p *aligning) alignFailed(al *epoch.Alignment, step epoch.AlignStep) error {
	switch {
	case step.Retry:
		return fault.New(fault.SourceLedger, "%s", step.Why)
	case al.Record != nil && al.Record.Reading == epoch.Garbled:
		return fault.ForGood(fault.SourceLedger, "%s", step.Why)
	case al.Record != nil && al.Record.Reading == epoch.Present && al.Record.State.Active():
		return fault.ForGood(fault.Loop, "%s", step.Why)
	}
	return fault.ForGood(fault.Foreign, "%s", step.Why)
}

// alignLocal reads the destination's log, which clients can no longer write to.
func (p *aligning) alignLocal(ctx context.Context, al *epoch.Alignment, rec *ledger.PartitionState, dst conns.Leader) error {
	if end, ok, err := p.onlyFiller(ctx, rec); ok || err != nil {
		if ok {
			al.Local = &epoch.LocalLog{PEnd: end, PEpoch: dst.Epoch}
		}
		return err
	}
	if rec.Log.Open() == nil {
		switch end, err := p.eng.ends.dst.Look(ctx, dst.Addr, p.topic, p.partition, dst.Epoch, conns.Latest); {
		case err != nil:
			return err
		case end == 0: // nothing has ever been written
			al.Local = &epoch.LocalLog{PEpoch: dst.Epoch}
			return nil
		}
	}

	var local *epoch.LocalLog
	var adopt *epoch.Log
	l := &rec.Log
	ph, err := p.dest.ReadEnds(ctx, dst, l, destlog.Written{Unsure: -1}, nil)
	if err != nil {
		return err
	}
	adopts := l.Open() == nil && ph.End > 0 // the topic existed before the mirror, so all of it is native
	stable := int64(-1)
	if !adopts {
		stable, err = p.eng.ends.dst.Stable(ctx, dst.Addr, p.topic, p.partition, dst.Epoch)
		if err != nil {
			return err
		}
	}
	err = p.eng.dst.Share(ctx, dst.Addr, func(c conns.Broker) error {
		if adopts {
			chain, err := p.dest.BrokerChain(ctx, c, dst, 0, ph)
			if err != nil {
				return err
			}
			adopt = epoch.Adopt(chain, ph.Start)
			return nil
		}
		var err error
		local, err = p.dest.LocalLog(ctx, c, l, dst, ph, stable)
		return err
	})
	if err != nil {
		return err
	}

	if adopt != nil {
		p.slog.Info("the topic held records before it was mirrored: taken over as they are")
		return p.put(ctx, func(r *ledger.PartitionState) {
			r.Log = *adopt
			r.TopicID = dst.ID
		})
	}
	al.Local = local
	al.OnlyMarkers = false
	p.front = ph.Start
	return nil
}

// alignRound rounds the cut at t down to the base of the live batch that contains it.
func (p *aligning) alignRound(ctx context.Context, al *epoch.Alignment, rec *ledger.PartitionState, dst conns.Leader, t int64) error {
	return p.eng.dst.Share(ctx, dst.Addr, func(c conns.Broker) error {
		r, err := p.dest.RoundDown(ctx, c, &rec.Log, dst, al.Local.PEnd, al.Local.VEnd, t)
		if err == nil {
			al.OnlyMarkers, err = p.dest.OnlyMarkers(ctx, c, dst, rec.Log.Open(), r, al.Local.PEnd)
		}
		if err == nil {
			al.Rounded = &r
		}
		return err
	})
}

// alignCut cuts the log, in one ledger write. Unless the log has never had a record, the state stays LOG_ALIGNMENT until
// the instances have read the cut.
func (p *aligning) alignCut(
	ctx context.Context,
	al *epoch.Alignment,
	step epoch.AlignStep,
	src, dst conns.Leader,
	early *sourceStart,
) error {
	if src.Broker < 0 {
		return errors.New("the source partition has no leader")
	}
	start, err := early.of(src)
	if err != nil {
		start, err = p.sourceOffset(ctx, src, conns.Earliest)
	}
	if err != nil {
		return err
	}
	if al.Book.Log.Open() == nil {
		start = p.firstOffset(start)
	}
	if done, err := p.filled(ctx, al, start, dst.ID); !done {
		return err
	}

	end, err := p.eng.ends.dst.Look(ctx, dst.Addr, p.topic, p.partition, dst.Epoch, conns.Latest)
	if err != nil {
		return err
	}
	if end != al.Local.PEnd {
		// The log's end has moved since it was read, so the cut was decided on an outdated reading. The alignment starts over.
		p.mu.Lock()
		p.al = &epoch.Alignment{
			GateClosed: true,
			Compacted:  al.Compacted,
			Away:       al.Away,
			AwaySource: al.AwaySource,
			KeepTombs:  al.KeepTombs,
		}
		p.mu.Unlock()
		return nil
	}

	gen, err := al.Book.Log.NextGeneration(nil)
	if err != nil {
		return fault.ForGood(fault.Ledger, "%w", err)
	}
	// anew says that the whole log is dropped, and begins again at the source's log start.
	anew := step.Empty
	b, err := al.Cut(step, start, gen, epochstate.NewLineage())
	if first := al.Book.Log.Open() == nil; err == nil && first {
		b.Log, err = al.Book.Log.Restart(start, end, dst.Epoch, gen)
		b.Self = al.Book.Self
	}
	if err != nil {
		return fault.New(fault.Ledger, "%w", err)
	}

	// After a failover, the source is a copy of this log, and may have skipped the old records: begun is the offset at which that copy
	// began. If the source still starts there, it has deleted nothing, so the log start here must not follow and hide the older records.
	// They are also kept if that offset is unknown (-1).
	begun := p.begunThere()
	followsStart := begun >= 0 && start != begun
	if !anew && followsStart {
		// A start that is in doubt is left to the running partition, which asks again.
		if p.mayHide(ctx, b.Log, min(al.Local.VEnd, b.Log.Open().VStart), start) == nil {
			b.Log = b.Log.AdvanceStart(min(start, b.Log.Open().VStart))
		}
	}

	b.Log = p.raised(b.Log, src.Epoch, dst.Epoch)
	// If nothing but filler was ever written, the cut takes nothing from any reader, so there is no need to wait
	// for the other instances.
	b.State = epoch.StateLogAlignment
	// untouched says that the log has never had a record for clients, and needs no rebuild.
	untouched := al.Book.Log.Open() == nil && !step.Shadow
	if untouched {
		b.State = epoch.StateMirroring
	}
	o := b.Log.Open()
	if err := p.pinEmptied(ctx, al.Book.Log, p.front, o.VStart); err != nil {
		return err
	}

	t := destlog.Tail{
		VEnd:     min(al.Local.VEnd, o.VStart),
		ChainEnd: o.VStart,
		P:        o.PStart,
		Position: max(o.VStart, b.Log.Start),
		Epoch:    b.Log.Chain.Newest(),
		Gen:      -1,
	}
	if anew {
		t.VEnd = o.VStart
	}
	// All records of a new topic have its first leader's epoch. That epoch is stored with the cut, which spares the first batch a ledger
	// write of its own. early has the source's end only if askAhead has asked this leader, and its epoch is 0.
	firstLeaderHasRecords := early != nil && early.from == src && early.end > 0
	if untouched && start == 0 && firstLeaderHasRecords {
		b.Log = b.Log.WithEpoch(src.Epoch, start)
	}
	// OpenAt says that a transaction of the source may be open where mirroring resumes. A log that begins anew has no part of one.
	t.OpenAt = !anew && txnMaySpanCut(step)
	if step.Shadow {
		s := epoch.ShadowStart{From: start, Target: o.VStart, PEnd: end, PEpoch: dst.Epoch}
		b, t, err = p.besideAt(ctx, nil, b, s, dst, destlog.Ends{End: end})
		if err != nil {
			return err
		}
	}

	why := "alignment"
	if anew {
		why = "alignment_anew"
	}
	cut := ledger.Truncation{From: al.Local.VEnd, End: al.Local.VEnd}
	if !step.Live && al.OnlyMarkers && !anew {
		cut.From = step.T
		cut.End = step.T
	}
	if step.Live {
		cut.From = o.VStart
		if anew {
			cut.From = al.Local.VStart
		}
	}
	if step.Same > step.T {
		cut.Same = step.Same
	}

	p.met.generation(why)
	said := []any{
		"with", al.Cluster, "pair", step.Pair, "pair_of", step.Holder, "v", o.VStart, "p", o.PStart, "gen", o.Gen,
		"end", al.Local.VEnd, "live", step.Live, "anew", anew, "beside", step.Shadow,
	}
	if step.Why != "" {
		said = append(said, "why", step.Why)
	}
	p.slog.Info("aligned", said...)

	err = p.put(ctx, func(r *ledger.PartitionState) {
		epochstate.Set(r, b)
		r.TopicID = dst.ID
		r.Plain = r.Plain && step.Shadow // on a compacted topic, the alignment has looked for dead records
		r.SourceCluster = al.Cluster
		r.SourceTopicID = src.ID
		r.SourceLineage = b.Source.Lineage
		r.SourcePast = b.Source.Before
		r.Path = al.Record.PathOf(al.Cluster)
		r.Error = ""
		r.Checked = 0
		r.Cut = &cut
		r.CutAt = r.StateEpoch
		if p.compacted && (anew || step.Shadow) {
			r.CopyFrom = time.Now().UTC()
		}
	})
	if err != nil {
		return err
	}
	if step.Live && cut.End > cut.Same { // the source has the others too, and they are mirrored again
		p.slog.Warn("records here that the source does not have are cut: lockstep diverged lists and exports them",
			"from", cut.From, "end", cut.End)
	}

	p.mu.Lock()
	p.pipe.Advance(pipeline.Done{Cut: &t.Position, Settled: true, Recopy: true, Window: pipeline.DropWindows})
	p.live.Forget(0)
	p.pending = &resumption{dst: dst, t: t}
	p.aligned = time.Now()
	p.mu.Unlock()

	// The topic's settings are synced soon in three cases. A compacted topic that was filled needs its cleanup policy back, which was
	// changed to delete the filler. A log that was replaced may now belong to another source topic. Or clients are shown another topic id
	// than the source's.
	if c := p.eng.Configs; c != nil {
		wasFilled := untouched && p.compacted && end > 0
		logReplaced := !untouched && anew
		if wasFilled || logReplaced || c.ShowsOtherID(p.topic, src.ID) {
			c.SyncSoon()
		}
	}
	if untouched {
		p.goOn()
	}
	return nil
}

// txnMaySpanCut reports whether a transaction may be open at the offset at which a step cuts the log.
func txnMaySpanCut(step epoch.AlignStep) bool {
	if step.Same > step.T && len(step.Pair.LeftOut()) > 0 {
		// The logs agree up to Same, but the cut at T is lower, to remove a transaction that the failover left out (R7). That may be in the
		// middle of another transaction.
		return true
	}
	// The pair says where a copy ended at its failover. If that copy is this log (HeldByUs), it may have kept only a part of a transaction.
	return step.Pair.Part() && step.Holder == epoch.HeldByUs
}
