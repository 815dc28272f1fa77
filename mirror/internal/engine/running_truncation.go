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

// askSource finds out whether the mirrored log must be cut, and acts on the result.
func (p *running) askSource(ctx context.Context) error {
	p.mu.Lock()
	a := p.pipe.Needs().Question
	now := p.look()
	t := now.Tail
	l := p.rec.Work()
	src := p.src
	deleted := min(now.SourceStart, t.Position) // the source knows nothing of records that are only kept for groups
	p.mu.Unlock()
	if a == nil { // the destination changed its leader since the job was taken (setDest): recovery comes first
		return nil
	}
	deleted = max(deleted, l.Start)
	start := max(deleted, l.Spans[0].VStart)
	x := &epoch.Truncation{
		Chain: l.Chain.AdvanceStart(deleted), Position: t.Position, VEnd: t.VEnd, RereadEnd: t.Position, Start: start,
		Support: p.eng.Unclean(p.topic), Compacted: p.compacted,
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
		step, err = p.truncation(ctx, c, x, src)
		if err == nil && a.Kind == pipeline.NewLeader {
			err = p.pipe.CheckWindow(ctx, c, src)
		}
		return err
	})
	if err == nil {
		err = p.mayCut(step, start, t.VEnd)
	}
	if err == nil && step.Do == epoch.TruncRestart && step.T > t.Position {
		err = p.mayHide(ctx, l, t.VEnd, step.T)
	}
	if err != nil {
		return err
	}
	return p.truncate(ctx, a, step, t, src.Epoch)
}

// truncation asks the source what x wants to know.
func (p *running) truncation(ctx context.Context, c *kconn.Conn, x *epoch.Truncation, src conns.Leader) (epoch.TruncStep, error) {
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

// truncate carries out a decision. under is the epoch of the source's leader that answered.
func (p *running) truncate(ctx context.Context, a *pipeline.Question, step epoch.TruncStep, t destlog.Tail, under int32) error {
	if step.Do != epoch.TruncGoOn {
		p.pipe.Advance(pipeline.Done{Window: pipeline.DropWindow})
	}
	switch step.Do {
	case epoch.TruncGoOn:
		p.pipe.Advance(pipeline.Done{Answered: a, Under: under})
		return nil
	case epoch.TruncCut:
		// The cut removes no live record, so it doesn't count as an unclean election. Compaction of whole epochs can
		// cause it.
		p.slog.Info("cut without a record that clients saw", "to", step.T, "position", t.Position)
		return p.regenerate(a, regen{why: "source_cut", force: true, truncated: true, hasCut: true, cut: step.T})
	case epoch.TruncULE:
		p.slog.Warn("the source lost records that are mirrored already (an unclean leader election there): they are cut off here too",
			"from", step.T, "end", t.VEnd)
		return p.regenerate(a, regen{why: "unclean_election", force: true, ule: true, truncated: true, hasCut: true, cut: step.T})
	case epoch.TruncShadow:
		p.slog.Warn("the source lost records that are mirrored already (an unclean leader election there): "+
			"they are cut off here too, and the compacted topic is rebuilt",
			"from", step.T, "end", t.VEnd)
		if p.shadowing() {
			// This restarts only the shadow. switchOver checks the shown log.
			return p.restartAtSource(ctx, a, regen{why: "unclean_election", force: true})
		}
		return p.regenerate(a, regen{
			why:       "unclean_election",
			force:     true,
			ule:       true,
			truncated: true,
			hasCut:    true,
			cut:       step.T,
			rebuild:   &rebuild{},
		})
	case epoch.TruncRestart:
		if step.T <= t.Position { // the source shares no history with this log
			return p.restartAtSource(ctx, a, regen{why: "source_unknown", force: true})
		}
		if !p.mayJump(a, step.T) {
			return nil
		}
		p.gap(t.Position, step.T)
		return p.regenerate(a, regen{why: "source_retention", force: true, hasRestart: true, restart: step.T})
	case epoch.TruncFail:
		return p.truncated(step)
	}
	return fault.New(fault.Ledger, "the source's answer can't be judged: step %d, %s", step.Do, step.Why)
}

// truncated returns the failure, with advice, for records that the source has lost and that may not be cut here.
func (p *running) truncated(step epoch.TruncStep) error {
	if !step.NeedsULE {
		return fault.ForGood(fault.Truncation, "%s", step.Why)
	}
	return fault.ForGood(fault.Truncation, "%s: %s, then %s. "+
		"To keep the records instead, run %s",
		step.Why, problem.Run("set --mirror", p.eng.Mirror, "--unclean-leader-election", "true"),
		problem.Run("recover"), problem.Run("failover"))
}

// restartAtSource starts over with an empty log at the source's log start.
func (p *running) restartAtSource(ctx context.Context, a *pipeline.Question, r regen) error {
	src, _ := p.leaders()
	return p.withSource(ctx, src, func(ctx context.Context, c *kconn.Conn) error {
		start, err := conns.ListOffset(ctx, c, p.topic, p.partition, src.Epoch, conns.Earliest)
		if err != nil {
			return err
		}
		r.hasRestart = true
		r.restart = start
		return p.regenerate(a, r)
	})
}

// regenerate sends the partition into recovery, unless a is no longer the pending question.
func (p *running) regenerate(a *pipeline.Question, r regen) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.pipe.Needs().Question == a {
		p.doubt(r)
	}
	return nil
}

// gap counts and reports source offsets that retention removed before they were
// mirrored.
func (p *running) gap(from, to int64) {
	p.met.gaps.Inc()
	p.past.removed.Store(new(time.Now()))
	p.met.gapOffsets.Add(float64(to - from))
	p.slog.Warn("the source removed records before they were mirrored: raise its retention or the mirror's throughput",
		"from", from, "to", to, "offsets", to-from)
}
