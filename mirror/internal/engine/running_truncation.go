package engine

import (
	"context"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/destlog"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
	"github.com/lockstep-kafka/lockstep/mirror/internal/pipeline"
)

// checkSource queries the source to find out whether the copy must be truncated, and acts on the result.
func (p *running) checkSource(ctx context.Context) error {
	p.mu.Lock()
	a := p.pipe.Needs().EndCheck
	now := p.syncState()
	t := now.Tail
	l := p.rec.Work()
	src := p.src
	// The copy may still have records that the source has deleted, because its log start follows the source's with a delay. These records
	// can't be compared with the source's.
	deleted := min(now.SourceStart, t.Position)
	p.mu.Unlock()
	if a == nil {
		// The check is no longer wanted, because the destination's leader has changed meanwhile. The partition must first read the end of
		// its log again.
		return nil
	}
	deleted = max(deleted, l.Start)
	start := max(deleted, l.Spans[0].VStart)
	x := &epoch.Truncation{
		Chain: l.Chain.AdvanceStart(deleted), Position: t.Position, VEnd: t.VEnd, RereadEnd: t.Position, Start: start,
		Support: p.eng.FollowsUnclean(p.topic), Compacted: p.compacted,
	}
	switch a.Kind {
	case pipeline.Diverging:
		x.Diverging(a.Epoch, a.End)
	case pipeline.Unstable:
		x.Unstable()
	case pipeline.OutOfRange:
		x.OutOfRange()
	case pipeline.NewLeader:
		x.Ask()
	}
	var step epoch.TruncStep
	err := p.withSource(ctx, src, func(ctx context.Context, c *kconn.Conn) (err error) {
		step, err = p.queryTruncation(ctx, c, x, src)
		if err == nil && a.Kind == pipeline.NewLeader {
			err = p.pipe.CheckTxnBuffer(ctx, c, src)
		}
		return err
	})
	if err == nil {
		err = p.checkTruncation(step, start, t.VEnd)
	}
	if err != nil {
		return err
	}
	if step.Do == epoch.TruncRestart && step.T > t.Position {
		ok, err := p.mayMoveStart(ctx, l, t.VEnd, step.T)
		if err != nil {
			return err
		}
		if !ok {
			// Starting over would drop the records that the copy must keep. So the offsets that neither cluster has become a hole.
			if p.pipe.SkipDeleted(a, step.T) {
				p.reportGap(t.Position, step.T)
			}
			return nil
		}
	}
	return p.applyTruncation(ctx, a, step, t, src.Epoch)
}

// queryTruncation finds out whether and where the copy must be truncated. x makes that decision, and names the offsets that it needs for
// it. queryTruncation requests them from the source, and returns the decision.
func (p *running) queryTruncation(ctx context.Context, c *kconn.Conn, x *epoch.Truncation, src conns.Leader) (epoch.TruncStep, error) {
	for {
		step := x.Next()
		switch step.Do {
		case epoch.TruncAskEnd:
			e, end, err := conns.EndOfEpoch(ctx, c, p.topic, p.partition, src.Epoch, step.Epoch)
			if err != nil {
				return step, err
			}
			x.Diverging(e, end)
		case epoch.TruncAskLSO:
			lso, err := conns.StableOffset(ctx, c, p.topic, p.partition, src.Epoch)
			if err != nil {
				return step, err
			}
			x.Stable(lso)
		case epoch.TruncAskEnds:
			start, err := conns.ListOffset(ctx, c, p.topic, p.partition, src.Epoch, conns.Earliest)
			if err != nil {
				return step, err
			}
			end, err := conns.ListOffset(ctx, c, p.topic, p.partition, src.Epoch, conns.Latest)
			if err != nil {
				return step, err
			}
			x.Ranged(start, end)
		default:
			return step, nil
		}
	}
}

// applyTruncation acts on the result of comparing the copy with the source's log. The parameter step says whether to go on, to truncate the
// copy, to start over or to fail. sourceEpoch is the leader epoch of the source broker that responded.
func (p *running) applyTruncation(
	ctx context.Context,
	a *pipeline.EndCheck,
	step epoch.TruncStep,
	t destlog.Tail,
	sourceEpoch int32,
) error {
	if step.Do != epoch.TruncGoOn {
		p.pipe.Advance(pipeline.Done{TxnBuffer: pipeline.DropTxnBuffer})
	}
	switch step.Do {
	case epoch.TruncGoOn:
		p.pipe.Advance(pipeline.Done{Checked: a, CheckedEpoch: sourceEpoch})
		return nil
	case epoch.TruncCut:
		// The truncation removes no visible record, so it doesn't count as an unclean leader election. It can occur when compaction has
		// removed all records of a leader epoch.
		p.slog.Info("truncated without a record that clients saw", "to", step.T, "position", t.Position)
		return p.recoverIfPending(a, recoveryRequest{
			why:           "source_cut",
			force:         true,
			lowerStart:    true,
			hasTruncation: true,
			truncateAt:    step.T,
		})
	case epoch.TruncULE:
		p.slog.Warn("the source lost records that are mirrored already (an unclean leader election there): they are hidden here too",
			"from", step.T, "end", t.VEnd)
		return p.recoverIfPending(a, recoveryRequest{
			why:           "unclean_election",
			force:         true,
			ule:           true,
			lowerStart:    true,
			hasTruncation: true,
			truncateAt:    step.T,
		})
	case epoch.TruncShadow:
		p.slog.Warn("the source lost records that are mirrored already (an unclean leader election there): "+
			"they are hidden here too, and the compacted topic is rebuilt",
			"from", step.T, "end", t.VEnd)
		if p.rebuilding() {
			// The compacted log is already being copied again, so only that new copy starts over. Clients still read the previous copy,
			// which finishRebuild will compare with the source.
			return p.restartAtSource(ctx, a, recoveryRequest{why: "unclean_election", force: true})
		}
		return p.recoverIfPending(a, recoveryRequest{
			why:           "unclean_election",
			force:         true,
			ule:           true,
			lowerStart:    true,
			hasTruncation: true,
			truncateAt:    step.T,
			rebuild:       &rebuildRequest{},
		})
	case epoch.TruncRestart:
		if step.T <= t.Position { // the source shares no history with this log
			return p.restartAtSource(ctx, a, recoveryRequest{why: "source_unknown", force: true})
		}
		if !p.maySkipToStart(a, step.T) {
			return nil
		}
		p.reportGap(t.Position, step.T)
		return p.recoverIfPending(a, recoveryRequest{why: "source_retention", force: true, hasRestart: true, restart: step.T})
	case epoch.TruncFail:
		return p.truncationError(step)
	}
	return fault.New(fault.Ledger, "the source's answer can't be judged: step %d, %s", step.Do, step.Why)
}

// truncationError returns the error with which a partition fails if the source has lost records, and Lockstep is not allowed to truncate
// the copy. The error includes advice for the operator.
func (p *running) truncationError(step epoch.TruncStep) error {
	if !step.NeedsULE {
		return fault.NewPermanent(fault.Truncation, "%s", step.Why)
	}
	return fault.NewPermanent(fault.Truncation, "%s: %s, then %s. "+
		"To keep the records instead, run %s",
		step.Why, problem.Run("set --mirror", p.eng.Mirror, "--unclean-leader-election", "true"),
		problem.Run("recover"), problem.Run("failover"))
}

// restartAtSource starts over with an empty log at the source's log start.
func (p *running) restartAtSource(ctx context.Context, a *pipeline.EndCheck, r recoveryRequest) error {
	src, _ := p.leaders()
	return p.withSource(ctx, src, func(ctx context.Context, c *kconn.Conn) error {
		start, err := conns.ListOffset(ctx, c, p.topic, p.partition, src.Epoch, conns.Earliest)
		if err != nil {
			return err
		}
		r.hasRestart = true
		r.restart = start
		return p.recoverIfPending(a, r)
	})
}

// recoverIfPending halts copying and has the log changed as r describes. r is the result of comparing the copy with the source, and a is
// the pipeline's request for that comparison. If the pipeline has withdrawn its request meanwhile, nothing happens.
func (p *running) recoverIfPending(a *pipeline.EndCheck, r recoveryRequest) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.pipe.Needs().EndCheck == a {
		p.requestRecovery(r)
	}
	return nil
}

// reportGap counts and logs a range of source offsets that retention removed before they were mirrored.
func (p *running) reportGap(from, to int64) {
	p.mu.Lock()
	from = max(from, p.sharedBelow)
	if p.rebuilding() {
		from = max(from, p.rec.Log.Open().VStart) // The log that clients read ends there during a rebuild.
	}
	p.mu.Unlock()
	if from >= to {
		return // This cluster had these offsets before the failback or the rebuild, so the mirror has missed nothing.
	}
	if p.deletesOnPurpose() {
		// Nobody misses these records, and the copy would have deleted them too.
		p.slog.Debug("a client deleted records on the source before they were mirrored", "from", from, "to", to)
		return
	}
	p.met.gaps.Inc()
	p.incidents.removed.Store(new(time.Now()))
	p.met.gapOffsets.Add(float64(to - from))
	p.slog.Warn("the source removed records before they were mirrored: raise its retention or the mirror's throughput",
		"from", from, "to", to, "offsets", to-from)
}
