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
	"github.com/lockstep-kafka/lockstep/mirror/internal/epochrewrite"
	"github.com/lockstep-kafka/lockstep/mirror/internal/epochstate"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
	"github.com/lockstep-kafka/lockstep/mirror/internal/pipeline"
	"github.com/lockstep-kafka/lockstep/mirror/internal/txnbuffer"
)

// recovering is the state of a partition while the end of the destination's log is uncertain, for example after this instance has taken the
// partition over or has lost a connection. The partition reads the end of that log to find out where to resume, and copies nothing until
// then.
type recovering struct {
	*Partition
	request  *recoveryRequest
	stranded epochrewrite.Rewriter
}

func (p *recovering) next() job { return p.step }

// recoveryRequest says why a partition must halt and read the end of the destination's log again. It also says what must happen to the log
// before mirroring resumes, such as truncating, emptying or rebuilding it.
type recoveryRequest struct {
	why string
	// force makes sure that any of the mirror's earlier writes that still arrive stay hidden from clients. The partition then begins a new
	// range of the log in the ledger, even if nothing seems to have changed.
	force         bool
	hasTruncation bool // truncateAt is set
	// truncateAt is the highest source offset at which mirroring may continue. The log is truncated at this offset if it reaches further.
	truncateAt int64
	// hasRestart says that the log is emptied, and that mirroring starts over. The field restart then holds the source offset to begin at.
	hasRestart bool
	restart    int64
	ule        bool // visible records are truncated, which requires the state ULE_RECOVERY
	// lowerStart says that the source has records at truncateAt. If the log start that clients see is higher, it is lowered to that offset.
	lowerStart bool
	rebuild    *rebuildRequest
	recopy     *recopyRequest
}

func (r *recoveryRequest) merge(o recoveryRequest) *recoveryRequest {
	if r == nil {
		return &o
	}
	m := *r
	m.force = m.force || o.force
	m.ule = m.ule || o.ule
	m.lowerStart = m.lowerStart || o.lowerStart
	m.rebuild = m.rebuild.merge(o.rebuild)
	m.recopy = cmp.Or(o.recopy, m.recopy)
	if o.hasTruncation {
		if m.hasTruncation {
			m.truncateAt = min(m.truncateAt, o.truncateAt)
		} else {
			m.hasTruncation = true
			m.truncateAt = o.truncateAt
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

// step reads the end of the destination's log again, and resumes mirroring at that point.
//
// Each mirrored batch carries a generation number. Clients see a batch only if it has the generation that the ledger names for its offsets.
// A new generation thus hides delayed writes and truncated records. If a new generation is needed, step stores it in the ledger before
// anything is fetched or written.
func (p *recovering) step(ctx context.Context) error {
	p.mu.Lock()
	p.reload()
	r := p.request.merge(recoveryRequest{}) // a copy, because the steps below add to it
	dst := p.dst
	rec := p.rec
	l := p.rec.Work()
	m := p.ownWrites()
	uninspected := p.pipe.Snapshot().Uninspected
	p.mu.Unlock()

	if err := destlog.CheckReachable(rec, dst); err != nil {
		return err
	}
	if r.hasRestart {
		if done, err := p.fillEmptiedLog(ctx, rec, r.restart); !done {
			return err
		}
	}
	if r.hasTruncation || r.hasRestart || r.rebuild != nil {
		// The log is about to change, so drop the request to copy it again with a larger fill. If that is still needed afterwards,
		// checkRoom will notice.
		r.recopy = nil
	}
	if r.recopy != nil && r.recopy.emptied {
		if done, err := p.fillForRecopy(ctx, r, rec); !done {
			return err
		}
	}
	if !r.hasTruncation && !r.hasRestart {
		// A truncation doesn't wait for the destination's replicas. It is urgent, and drops the end of the log anyway.
		if err := p.dest.AwaitReplicas(ctx, dst); err != nil {
			return err
		}
	}

	cp := p.usableCheckpoint(rec)
	var next *epoch.Log
	var b epoch.Book
	var t destlog.Tail
	var got epoch.Recovered
	lost := false
	ph, err := p.dest.ReadEnds(ctx, dst, l, m, cp)
	if err == nil && r.recopy != nil {
		err = p.emptyForRecopy(ctx, r, rec, ph.End)
	}
	if err != nil {
		return err
	}
	err = p.eng.dst.With(ctx, dst.Addr, func(c *kconn.Conn) (err error) {
		p.rebuildIfMissedTombstones(r, rec, cp)
		p.rebuildIfNewlyCompacted(r, rec)
		var anchor *epoch.Checkpoint
		got, anchor, err = p.findLastVisible(ctx, c, l, dst, ph, cp, m)
		// Search a compacted log for hidden batches, because the log cleaner would keep them in place of visible records with the same keys
		// (H1). If any endanger such records, nextLog has the log copied again. The search is needed only if this instance inherits the log
		// from another instance, and is not about to empty it.
		inheritsLog := !m.Known && !r.hasRestart
		if err == nil && p.compacted && inheritsLog {
			err = p.findInheritedHidden(ctx, c, l, dst, ph, cp, &got)
		}
		if err != nil {
			return err
		}
		m.AddSkippedOffsets(l, ph, rec, cp, &got)
		next, t, err = p.nextLog(ctx, c, r, l, dst, ph, got, anchor)
		if err != nil {
			return err
		}
		b, next = p.withNextLog(rec, l, next, dst)
		if rec.Shadow != nil {
			b, lost, err = p.truncateLostVisible(ctx, c, b, dst, ph)
			if err != nil {
				return err
			}
		}
		if r.rebuild != nil {
			b, t, err = p.beginRebuild(ctx, c, r, b, dst, ph)
		}
		return err
	})
	if err != nil {
		return err
	}

	if !r.hasTruncation && !r.hasRestart && r.rebuild == nil {
		// Clients see a mirrored batch only if the broker has appended it under the leader epoch stored in the ledger. Batches that were
		// acknowledged under a newer epoch are thus hidden. The source may be lost, so read these batches from the destination's log and
		// write them again (H31).
		rewritten, err := p.rewriteStranded(ctx, &p.stranded, rec, epochrewrite.LogState{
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
		if rewritten != nil {
			t = rewritten.Tail
			b, next = p.withNextLog(rec, l, rewritten.Log, dst)
		}
	}

	// fresh says that further batches get a new generation number, which hides delayed writes and truncated records.
	fresh := genOf(next) != genOf(l)
	state := epoch.StateMirroring
	// After an unclean leader election on the source, the state ULE_RECOVERY waits until all instances know that the copy was truncated.
	// interrupted says that an error or a change of instance has cut this wait short. The partition must then wait again.
	interrupted := rec.State == epoch.StateULERecovery || (rec.State == epoch.StateFailed && rec.Previous == epoch.StateULERecovery)
	if r.ule || interrupted {
		state = epoch.StateULERecovery
	}
	if fresh || lost || rec.State != state {
		if fresh {
			p.met.countGeneration(r.why)
			o := next.Open()
			p.slog.Info("new generation", "why", r.why, "gen", o.Gen, "v", o.VStart, "p", o.PStart, "epoch", o.PEpoch)
		}
		err := p.put(ctx, func(rec *ledger.PartitionState) {
			// While a compacted log is being copied again (Shadow is set), only the new copy is truncated or emptied. The copy that clients
			// read stays as it is.
			renewsVisible := fresh && rec.Shadow == nil
			truncated := renewsVisible && (r.hasTruncation || r.hasRestart)
			restarted := renewsVisible && r.hasRestart
			epochstate.SetBook(rec, b)
			if truncated {
				rec.CutAt = rec.StateEpoch
			}
			// If a compacted log is copied again, store when that begins. The source may remove tombstones before a slow copy has reached
			// them, and the deleted keys would then remain on the destination (M26). The stored time shows whether the copy has taken that
			// long.
			copiesAgain := r.rebuild != nil || (fresh && r.hasRestart)
			if p.compacted && copiesAgain {
				rec.CopyFrom = time.Now().UTC()
			}
			if restarted {
				// An emptied log begins a new history. The offsets and epochs that earlier failovers have stored, in this ledger or in the
				// other cluster's, must not be applied to the new history (H7).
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

	if fresh && (r.hasTruncation || r.hasRestart) {
		// The log has been truncated or emptied, so its old end is no longer valid. Withdraw that end from this instance's proxy, and
		// ignore the end stored in the ledger.
		p.shared.Retract()
		cp = nil
	}
	// The recovery has also read any uninspected batches of other writers, so they now count as inspected.
	done := pipeline.Done{Inspected: uninspected, Recopy: r.rebuild != nil || r.recopy != nil}
	if fresh && (r.hasTruncation || r.hasRestart) {
		done.TruncatedAt = &t.Position
	}
	if r.rebuild != nil && rec.Shadow == nil {
		done.TxnBuffer = pipeline.ParkTxnBuffer
	}
	p.mu.Lock()
	// The log cleaner keeps the latest record of each key, even a hidden one (H1). p.uncopiedEnd is the offset that mirroring must reach
	// before visible records have superseded all hidden ones. In two cases, that no longer matters.
	switch {
	case fresh && r.hasRestart:
		p.uncopiedEnd = 0 // The log is emptied, so the hidden batches have no visible records left to displace.
	case r.rebuild != nil && !r.rebuild.keep:
		p.uncopiedEnd = 0 // The whole log is rebuilt, so all visible records will follow the hidden batches.
	}
	p.pipe.Advance(done)
	p.mu.Unlock()

	// An instance that has taken the partition over loads the records that earlier instances have left in the spool. The source may no
	// longer be available to send these records again. The records fit the log only if the log is not being truncated, emptied or rebuilt.
	logContinues := b.Shadow == nil && !r.hasTruncation && !r.hasRestart
	if !m.Known && logContinues {
		if err := p.pipe.RestoreTxnBuffer(ctx, txnbuffer.Start{Offset: t.Position, Floor: t.VEnd, Epoch: t.Epoch}); err != nil && !canceled(ctx) {
			p.slog.Warn("the spool can't be read: its records are fetched from the source again", "err", err)
		}
	}

	if state == epoch.StateULERecovery {
		p.mu.Lock()
		defer p.mu.Unlock()
		if is[recovering](p.state) {
			p.slog.Info("state", "to", state, "v", t.VEnd)
			// Leave out the checkpoint from the ledger, which has the log's end from before the truncation. The proxy makes consumers wait
			// at offsets up to that end, but a consumer above the new end must get an out-of-range error (H12).
			p.state = &uleRecovery{afterTruncation{p.Partition, &resumePoint{dst: dst, t: t}}}
			p.shared.Retract()
		}
		return nil
	}
	p.resume(dst, fresh, t, cp)
	if r.recopy != nil {
		// The log has just been emptied to be copied again. Starting the pipeline above has updated it to the empty log. Now halt it again,
		// so that the fill can run before any record is copied.
		p.mu.Lock()
		defer p.mu.Unlock()
		p.requestRecovery(recoveryRequest{why: "room", recopy: &recopyRequest{emptied: true, checkedEnd: ph.End}})
	}
	return nil
}

// withNextLog builds the partition's new ledger entry after its log has changed. l describes the log before the change, and the parameter
// next describes it afterwards. The offsets at which earlier failovers ended mirroring are lowered if they lie beyond a truncation. The
// second result is the changed log, with the leader epoch that clients see raised if necessary.
func (p *recovering) withNextLog(rec *ledger.PartitionState, l, next *epoch.Log, dst conns.Leader) (epoch.Book, *epoch.Log) {
	b := epochstate.BookOf(rec, "")
	if genOf(next) == genOf(l) {
		return b, next
	}
	src, _ := p.leaders()
	next = p.withRaisedEpoch(next, src.Epoch, dst.Epoch)
	if rec.Shadow != nil {
		return b.WithWork(next), next
	}
	return epochstate.Truncated(b, l, next), next
}

// resume starts the pipeline at t, the end of the log, and enters the state running.
func (p *Partition) resume(dst conns.Leader, fresh bool, t destlog.Tail, cp *ledger.Checkpoint) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !is[recovering](p.state) {
		return
	}
	p.tailKnown = true
	if fresh {
		p.shared.Forget(t.P)
	}
	if cp != nil {
		if last, shown := p.shared.Tail(), cp.Shown(p.rec); shown > last.EverShown {
			last.EverShown = shown
			p.shared.Publish(last)
		}
	}
	p.failIfRecreated()
	p.pipe.KeepBelow(p.sourceCopyStart())
	p.pipe.Start(pipeline.StartPoint{Tail: t, Leader: dst, Fresh: fresh, CaughtUp: p.lastCaughtUp})
	next := &running{Partition: p, needsRaise: p.epochNeedsRaise(p.src.Epoch, p.rec.Work(), dst.Epoch)}
	next.planRebuild()
	p.state = next
	p.syncState() // the destination's leader may have changed again
}

// nextLog returns the description of the log with which mirroring continues, and the log's end. Usually that is l itself. If records must
// be truncated, or an earlier write may still arrive, the result has a new range after the last visible batch. Clients see only the batches
// that are written for that range, so the others stay hidden.
func (p *recovering) nextLog(
	ctx context.Context,
	c *kconn.Conn,
	r *recoveryRequest,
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
		p.uncopiedEnd = max(p.uncopiedEnd, got.Dead.AheadEnd)
		p.mu.Unlock()
	}
	if p.compacted && got.Dead.Any() && !r.hasRestart {
		// The log cleaner would keep the hidden batches in place of visible records (H1), so the log is rebuilt. The rebuild has its
		// own warning. Its cause needs none, because the mirror's own batches are hidden after an ordinary election on the destination.
		p.slog.Info("on this compacted topic hidden batches follow mirrored records, and compaction would keep them instead",
			"copies", got.Dead.SameBelow, "other", got.Dead.Foreign)
		r.force = true
		r.rebuild = r.rebuild.merge(&rebuildRequest{keep: got.Dead.Foreign == 0 && got.Dead.LowestV >= 0, from: got.Dead.LowestV})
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
		return nil, t, fault.NewPermanent(fault.Ledger, "%w", err)
	}
	l = l.DropBelow(ph.Start)
	if r.hasRestart {
		n, err := l.Restart(r.restart, ph.End, dst.Epoch, gen)
		if err != nil {
			return nil, t, fault.New(fault.Ledger, "%w", err)
		}
		return n, destlog.Tail{VEnd: r.restart, ChainEnd: r.restart, P: ph.End, Position: r.restart, Epoch: -1, Gen: -1}, nil
	}

	truncateAt := t.Position
	if r.hasTruncation {
		truncateAt = min(truncateAt, r.truncateAt)
		if truncateAt < got.VEnd {
			truncateAt, err = p.dest.RoundDown(ctx, c, l, dst, ph.End, got.VEnd, truncateAt)
			if err != nil {
				return nil, t, err
			}
		}
	}
	n, err := l.Cut(truncateAt, ph.End, dst.Epoch, gen)
	if err == nil && n.Open().VStart < t.VEnd {
		n, err = l.CutLive(truncateAt, ph.End, dst.Epoch, gen)
	}
	if err != nil {
		return nil, t, fault.New(fault.Ledger, "%w", err)
	}
	n = n.WithLiveEnd(t.P)
	// vs is the offset from which newly mirrored batches become visible. It is usually truncateAt. It is lower if the truncation has
	// removed a whole range of the log that began below truncateAt (H5).
	vs := n.Open().VStart
	if r.lowerStart && vs < n.Start {
		// The source has records at the truncation offset, and a higher log start would hide them.
		c := *n
		c.Start = vs
		n = &c
	}

	if t.VEnd > vs { // visible records were truncated, so find the new last visible batch
		t, err = p.dest.TailBeforeOpenSpan(ctx, c, n, dst, ph)
		if err != nil {
			return nil, t, err
		}
	} else if !r.hasTruncation {
		// The log's new range may have replaced an empty range and taken over its start, so vs may be below truncateAt. Only transaction
		// markers and aborted records lie between the two. Mirroring still resumes at truncateAt, for three reasons (Z3):
		//   - Consumers have already passed these offsets.
		//   - The records in the spool begin after these offsets.
		//   - The source may be lost, and unable to send these offsets again.
		vs = truncateAt
		n.Chain = l.ChainBelow(truncateAt)
	}
	t.Epoch = n.Chain.Newest()
	// Mirroring never resumes below the source's log start. That loses nothing even if the log start lies inside a batch, because a fetch
	// at that offset returns the whole batch (F8).
	t.Position = max(vs, n.Start)
	return n, t, nil
}
