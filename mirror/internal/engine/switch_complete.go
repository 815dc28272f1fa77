package engine

import (
	"context"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/switchover/completenote"
	"github.com/lockstep-kafka/lockstep/mirror/internal/failover"
	"github.com/lockstep-kafka/lockstep/mirror/internal/groups"
)

// A switch gives each partition a failover command in advance, the prepared stop. The switch's decision is the moment from which the
// clients use the destination for good. Most partitions fail over only after that, which keeps the clients' wait short.

// complete is the state of a partition that has all that a switch needs of it, and whose stop may follow the decision. The
// ledger still says MIRRORING, and has the prepared stop. The pipeline is halted, so nothing that happens at the source
// reaches the log any more (W35).
type complete struct {
	*Partition
	seq   int64 // of the command
	since time.Time
}

// next goes back to mirroring when another command has replaced the stop. mu is held.
func (p *complete) next() job {
	if cmd := p.pendingCommand(); cmd != nil && cmd.Seq == p.seq {
		return nil
	}
	return func(context.Context) error {
		p.mu.Lock()
		defer p.mu.Unlock()
		if p.state == p {
			p.enter("resume")
		}
		return nil
	}
}

// Complete halts a partition that has a prepared stop, if it has all that d asks for. Otherwise soon says whether that may still come
// about. A partition that never gets complete is stopped before the decision. d has the source's ends as the switch has read them while
// clients wait, unless the source is lost.
func (p *Partition) Complete(d *completenote.Drained, v failover.Permit) (done, soon bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	s := p.look()
	cmd := p.pendingCommand()
	if !p.mayComplete() {
		return false, false // The partition doesn't run, or its stop has a compacted log to mend.
	}
	if !p.awaitsSwitch() || cmd.Seq != v.Seq {
		return false, false // The prepared stop is gone, or another command has replaced it.
	}

	end := s.Tail.Position
	switch {
	case !d.Lost():
		end = p.drainedEnd(d)
	case p.pipe.Spooling():
		// Records may wait behind an open transaction, in memory or in the spool. With the source lost, only the stop can tell which of
		// them it keeps, so the log's end is not known yet.
		return false, false
	case p.protected(), p.eng.Journal != nil && p.eng.Journal.Decides():
		// zero_loss protects the partition or transactions. Its report of what was kept is due before the decision, and needs the stop.
		return false, false
	}

	// Waiting for a partition that is not ready yet is of use only while the source is there.
	switch {
	case end == completenote.StopsFirst:
		return false, false // The switch wants the partition stopped before its decision.
	case s.Tail.Position > end:
		return false, false // The copy reaches beyond the end that the switch has found on the source.
	case s.Tail.Position < max(end, s.SourceHigh) && !d.Lost():
		return false, !d.Lost() // The last records are still to be copied.
	case !p.undoubted(&s), p.state.next() != nil:
		return false, !d.Lost() // The end of the log is in doubt, or the partition has work left.
	case !d.Lost() && !p.fetchesAnswered(s):
		return false, !d.Lost() // The source's present leader has not confirmed the copy lately.
	case p.bumpStep(false) > 0:
		return false, false // The stop would raise the leader epoch, so readers would have to find their leader twice.
	}

	p.pipe.HaltQuietly()
	if now := p.pipe.Snapshot(); now.Tail != s.Tail || !p.undoubted(&now) {
		// The pipeline has moved between the look and the halt, so the checks above don't hold. The partition recovers.
		p.wake.Wake()
		return false, false
	}

	v.Asked = !d.Lost()
	if v.Asked {
		p.probe.high = heardEnd{offset: end, at: d.Read}
	}
	p.state = &complete{p, v.Seq, time.Now()}
	p.probe.stop = v
	p.audited = audited{}
	if !d.Quiet(p.topic) || p.isPending() {
		p.notePending()
	}
	return true, false
}

// mayComplete reports whether the partition runs, and its stop would have nothing to mend. mu is held.
func (p *Partition) mayComplete() bool {
	if !is[running](p.state) {
		return false // It isn't copying, so the end of its log may be in doubt.
	}
	// A compacted partition must not be in the middle of a second copy (Shadow), have its log cleaner switched off for one (Cleaner), or
	// lack values that the source has after an earlier failover (Lacks).
	return p.rec.Shadow == nil && p.rec.Cleaner == nil && !p.rec.Lacks
}

// Quiet reports whether a switch need do nothing for the partition before its decision, provided that the source ends at the position that
// the ledger has stored. The partition would then be complete at once.
func (p *Partition) Quiet() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	s := p.look()
	e := p.eng.Store.Partition(p.topic, p.partition)
	switch {
	case !p.mayComplete():
		return false
	case e == nil || e.Record == nil || e.Position() != s.Tail.Position:
		return false // The ledger doesn't have the offset up to which the partition is copied yet.
	case s.SourceHigh > s.Tail.Position:
		return false // The source has more to copy.
	case max(s.SourceStart, s.AllowedStart) > p.rec.Log.Start:
		return false // The log start has yet to follow the source's.
	case !p.undoubted(&s) || p.state.next() != nil:
		return false // The end of the log is in doubt, or the partition has work left.
	case !p.fetchesAnswered(s):
		return false // The source's present leader has not confirmed the copy lately.
	}
	// A stop that raises the leader epoch must come before the decision, or readers would have to find their leader twice.
	return p.bumpStep(false) == 0
}

// drainedEnd returns where the source's log ends behind the fence, or [completenote.StopsFirst]. mu is held.
func (p *Partition) drainedEnd(d *completenote.Drained) int64 {
	if end, listed := d.End(p.topic, p.partition); listed {
		return end
	}
	return p.eng.Store.Partition(p.topic, p.partition).Position()
}

// Standing says how far a partition is on its way to a stop after the decision.
func (p *Partition) Standing() failover.Standing {
	p.mu.Lock()
	defer p.mu.Unlock()
	c, ok := p.state.(*complete)
	if !ok || c.next() != nil || p.probe.stop.Released {
		p.member.Touch() // the groups' last sync may have taken it for complete
		return failover.NotComplete
	}
	switch s := p.pipe.Snapshot(); {
	case min(s.AllowedStart, s.Tail.Position) > p.rec.Log.Start && !p.keepsStart.Load(): // only memory has that
		return failover.StartMoved
	case p.eng.Store.Partition(p.topic, p.partition).Position() != max(s.Tail.Position, p.rec.Log.Start):
		return failover.Unstored
	}
	return failover.Stored
}

// Stop lets a partition obey its prepared stop now.
func (p *Partition) Stop() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if is[complete](p.state) {
		p.probe.stop.Released = true
	}
	p.wake.Wake()
}

// CompleteBounds returns the bounds for the last sync of a complete partition's groups.
func (p *Partition) CompleteBounds() (_ groups.Bounds, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	c, ok := p.state.(*complete)
	if !ok {
		return groups.Bounds{}, false
	}
	s := p.pipe.Snapshot()
	l := &p.rec.Log
	end := max(s.Tail.Position, l.Start)
	return p.lastBounds(groups.Bounds{Log: l, Start: l.Start, End: end, Position: end, Verified: s.Verified, Exact: true}, c.since), true
}

// holdsPrepared reports whether a prepared stop has to wait. After the decision, only a complete partition can afford to,
// and only until a client wants it. Any other could still follow the source. mu is held.
func (p *Partition) holdsPrepared(cmd *ledger.Command) bool {
	switch v, role := p.probe.stop, p.eng.store.Clients(p.rec.Mirror).RoleForSeq(cmd.By.Mark); {
	case v.Seq == cmd.Seq && v.Released:
		return false
	case !role.Undecided():
		return cmd.CatchUp && is[complete](p.state)
	default: // nobody would release a partition whose mirror is not configured here
		return p.eng.Mirror == p.rec.Mirror || !role.SourceLost()
	}
}

// due reports whether a switch has made its decision, and the partition's prepared stop is still to be done. mu is held.
func (p *Partition) due() bool {
	e := p.eng.Store.Partition(p.topic, p.partition)
	return e.Prepared() && p.eng.store.Clients(p.rec.Mirror).RoleOf(e).Due()
}

// permitDue gives a stop that is due what its report needs. An owner that has not seen the partition complete takes that
// from the ledger. mu is held.
func (p *Partition) permitDue() {
	if !p.due() {
		return
	}
	cmd := p.eng.Store.Partition(p.topic, p.partition).Command
	// The permit allows the stop, and tells its report whether the copy had caught up. It is made anew if it is for another command, or has
	// neither the source's end (Asked) nor a reason why that is missing (Why). The report could otherwise not say that the copy is whole.
	v := p.probe.stop
	saysNothing := !v.Asked && v.Why == ""
	if v.Seq != cmd.Seq || saysNothing {
		p.probe.stop = failover.Permit{Seq: cmd.Seq}
		if d := completenote.Of(p.eng.store, p.rec.Mirror, cmd.At); d != nil && !d.Lost() && p.drainedEnd(d) != completenote.StopsFirst {
			p.probe.high = heardEnd{offset: p.drainedEnd(d), at: d.Read}
			p.probe.stop.Asked = true
		}
	}
	p.probe.stop.Released = true
}
