package engine

import (
	"context"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/switchover/completenote"
	"github.com/lockstep-kafka/lockstep/mirror/internal/failover"
	"github.com/lockstep-kafka/lockstep/mirror/internal/groups"
)

// A switch stores a failover command for each partition in advance, the prepared failover. The switch's decision is the moment from which
// the clients use the destination for good. Most partitions fail over only after the decision, which keeps the clients' wait short.

// caughtUp is the state of a partition whose copy is complete for a switch. The partition waits until the switch has moved the clients, and
// fails over only then. Copying is halted, so no later change on the source reaches the log (W35). The ledger still says MIRRORING, and has
// the switch's failover command.
type caughtUp struct {
	*Partition
	seq   int64 // the sequence number of the failover command
	since time.Time
}

// next returns a job that resumes mirroring if another command has replaced the switch's failover command. Otherwise it returns nil. The
// caller holds mu.
func (p *caughtUp) next() job {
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

// HaltIfCaughtUp halts the partition and enters the state caughtUp, if the copy has reached the source's end. A switch must have stored a
// failover command for the partition in advance. Unless the source is lost, d contains the source's end offsets, which the switch has read
// while clients wait.
//
// done reports that the partition was halted. If done is false, soon reports whether a later call may succeed. A partition that never
// becomes caughtUp fails over before the switch moves the clients.
func (p *Partition) HaltIfCaughtUp(d *completenote.SourceEnds, v failover.Permit) (done, soon bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	s := p.syncState()
	cmd := p.pendingCommand()
	if !p.mayHaltForSwitch() {
		return false, false // The partition isn't copying, or its failover must first repair a compacted log.
	}
	if !p.hasPreparedFailover() || cmd.Seq != v.Seq {
		return false, false // The prepared failover is gone, or another command has replaced it.
	}

	end := s.Tail.Position
	switch {
	case !d.Lost():
		end = p.drainedEnd(d)
	case p.pipe.Spooling():
		// Records may wait behind an open transaction, in memory or in the spool. With the source lost, only the failover determines which
		// of these records are kept, so the log's end is not known yet.
		return false, false
	case p.protected(), p.eng.Journal != nil && p.eng.Journal.Decides():
		// zero_loss protects the partition, or protects transactions. Before the clients move, zero_loss must report which records were
		// kept. That report is possible only after the failover.
		return false, false
	}

	// Waiting for a partition that is not ready yet helps only if the source is still available.
	switch {
	case end == completenote.FailsOverFirst:
		return false, false // The switch requires this partition to fail over before the clients move.
	case s.Tail.Position > end:
		return false, false // The copy reaches beyond the end that the switch has found on the source.
	case s.Tail.Position < max(end, s.SourceHigh) && !d.Lost():
		return false, !d.Lost() // The last records are still to be copied.
	case !p.endsAtTail(&s), p.state.next() != nil:
		return false, !d.Lost() // The end of the log is uncertain, or the partition has work left.
	case !d.Lost() && !p.fetchesSucceed(s):
		return false, !d.Lost() // The source's current leader has not recently responded to a fetch without an error.
	case p.failoverEpochRaise(false) > 0:
		return false, false // The failover would raise the leader epoch, so consumers would have to look up the leader twice.
	}

	p.pipe.HaltKeepingIdle()
	if now := p.pipe.Snapshot(); now.Tail != s.Tail || !p.endsAtTail(&now) {
		// The pipeline has made progress between the snapshot and the halt, so the checks above are outdated. The partition goes into
		// recovery.
		p.task.Wake()
		return false, false
	}

	v.SourceResponded = !d.Lost()
	if v.SourceResponded {
		p.probe.high = probedEnd{offset: end, at: d.Read}
	}
	p.state = &caughtUp{p, v.Seq, time.Now()}
	p.probe.permit = v
	p.lastAudit = auditSnapshot{}
	if !d.Idle(p.topic) || p.isPending() {
		p.updatePending()
	}
	return true, false
}

// mayHaltForSwitch reports whether the partition is copying, and its failover would not have to repair a compacted log. The caller holds
// mu.
func (p *Partition) mayHaltForSwitch() bool {
	if !is[running](p.state) {
		return false // The partition isn't copying, so the end of its log may be uncertain.
	}
	// A compacted partition needs repair in three cases:
	//   - It is being copied again (Shadow).
	//   - Its log cleaner is suspended for such a copy (Cleaner).
	//   - An earlier failover has left it without values that the source has (Lacks).
	return p.rec.Shadow == nil && p.rec.Cleaner == nil && !p.rec.Lacks
}

// ReadyForSwitch reports whether a switch can move the clients without first doing any work for this partition. It assumes that the
// source's log ends at the last mirrored position that is stored in the ledger. HaltIfCaughtUp would then succeed at once.
func (p *Partition) ReadyForSwitch() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	s := p.syncState()
	e := p.eng.Store.Partition(p.topic, p.partition)
	switch {
	case !p.mayHaltForSwitch():
		return false
	case e == nil || e.Record == nil || e.Position() != s.Tail.Position:
		return false // The ledger doesn't have the offset up to which the partition is copied yet.
	case s.SourceHigh > s.Tail.Position:
		return false // The source has more to copy.
	case max(s.SourceStart, s.AllowedStart) > p.rec.Log.Start:
		return false // The log start has yet to follow the source's.
	case !p.endsAtTail(&s) || p.state.next() != nil:
		return false // The end of the log is uncertain, or the partition has work left.
	case !p.fetchesSucceed(s):
		return false // The source's current leader has not recently responded to a fetch without an error.
	}
	// A failover that raises the leader epoch must happen before the clients move. Otherwise consumers would have to look up the leader
	// twice.
	return p.failoverEpochRaise(false) == 0
}

// drainedEnd returns the end offset that the source's log has while the switch makes clients' requests wait, or
// [completenote.FailsOverFirst]. The caller holds mu.
func (p *Partition) drainedEnd(d *completenote.SourceEnds) int64 {
	if end, listed := d.End(p.topic, p.partition); listed {
		return end
	}
	return p.eng.Store.Partition(p.topic, p.partition).Position()
}

// SwitchProgress reports whether the partition can wait to fail over until the switch has moved the clients. For that, the partition must
// be caughtUp, and the ledger must have its current offsets.
func (p *Partition) SwitchProgress() failover.SwitchProgress {
	p.mu.Lock()
	defer p.mu.Unlock()
	c, ok := p.state.(*caughtUp)
	if !ok || c.next() != nil || p.probe.permit.Released {
		p.activity.Touch() // Mark the partition as changed, because the last group sync may have treated it as caughtUp.
		return failover.NotComplete
	}
	switch s := p.pipe.Snapshot(); {
	case min(s.AllowedStart, s.Tail.Position) > p.rec.Log.Start && !p.keepsStart.Load():
		// the new log start is in memory only, and not in the ledger
		return failover.StartMoved
	case p.eng.Store.Partition(p.topic, p.partition).Position() != max(s.Tail.Position, p.rec.Log.Start):
		return failover.Unstored
	}
	return failover.Stored
}

// Stop lets the partition carry out the failover that a switch has stored for it in advance.
func (p *Partition) Stop() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if is[caughtUp](p.state) {
		p.probe.permit.Released = true
	}
	p.task.Wake()
}

// CaughtUpBounds returns the bounds for the last sync of groups' offsets. ok is false unless the partition is in the state caughtUp.
func (p *Partition) CaughtUpBounds() (_ groups.Bounds, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	c, ok := p.state.(*caughtUp)
	if !ok {
		return groups.Bounds{}, false
	}
	s := p.pipe.Snapshot()
	l := &p.rec.Log
	end := max(s.Tail.Position, l.Start)
	return p.finalBounds(groups.Bounds{Log: l, Start: l.Start, End: end, Position: end, Verified: s.Verified, Final: true}, c.since), true
}

// preparedMustWait reports whether a failover that a switch has stored in advance must still wait. After the switch has moved the clients,
// only a caughtUp partition may wait, and only until a client needs it. Any other partition must fail over at once, because changes on the
// source could still reach it. The caller holds mu.
func (p *Partition) preparedMustWait(cmd *ledger.Command) bool {
	switch v, role := p.probe.permit, p.eng.store.ClientLocation(p.rec.Mirror).RoleForSeq(cmd.By.Mark); {
	case v.Seq == cmd.Seq && v.Released:
		return false
	case !role.Undecided():
		return cmd.CatchUp && is[caughtUp](p.state)
	default:
		// The failover doesn't wait if the source is lost and this instance's configuration lacks the partition's mirror. Nothing would
		// ever end the wait in that case.
		return p.eng.Mirror == p.rec.Mirror || !role.SourceLost()
	}
}

// failoverDue reports whether a switch has moved the clients, and the partition has yet to carry out that switch's failover command. The
// caller holds mu.
func (p *Partition) failoverDue() bool {
	e := p.eng.Store.Partition(p.topic, p.partition)
	return e.Prepared() && p.eng.store.ClientLocation(p.rec.Mirror).RoleOf(e).FailoverDue()
}

// permitDueFailover allows the partition to carry out a switch's failover command, once the switch has moved the clients. It also collects
// the source's end offset for the failover's report. If this instance didn't halt the partition itself, it reads that offset from the
// ledger. The caller holds mu.
func (p *Partition) permitDueFailover() {
	if !p.failoverDue() {
		return
	}
	cmd := p.eng.Store.Partition(p.topic, p.partition).Command
	// The permit allows the failover, and says for the failover's report whether the copy had caught up. The permit is replaced if it is
	// for another command. It is also replaced if it has neither the source's end offset nor a reason why that offset is missing. With such
	// a permit, the report could not say that the copy is complete.
	v := p.probe.permit
	saysNothing := !v.SourceResponded && v.Why == ""
	if v.Seq != cmd.Seq || saysNothing {
		p.probe.permit = failover.Permit{Seq: cmd.Seq}
		if d := completenote.Of(p.eng.store, p.rec.Mirror, cmd.At); d != nil && !d.Lost() && p.drainedEnd(d) != completenote.FailsOverFirst {
			p.probe.high = probedEnd{offset: p.drainedEnd(d), at: d.Read}
			p.probe.permit.SourceResponded = true
		}
	}
	p.probe.permit.Released = true
}
