package engine

import (
	"context"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// A command is a ledger entry that names the state into which an operator wants a partition to go. The instance that mirrors the partition
// applies the command with one ledger write, and then enters the new state (state.go).

// nextState returns the next state on the way to desired. ok is false if the partition is already there, or can't go
// there now.
func nextState(state, desired ledger.State) (to ledger.State, ok bool) {
	switch desired {
	case epoch.StateStopped:
		to = epoch.StateStopping
		ok = state != epoch.StateStopping && state != epoch.StateStopped
	case epoch.StatePaused:
		to = epoch.StatePausing
		ok = state == epoch.StateMirroring
	case epoch.StateMirroring:
		switch state {
		case epoch.StateStopped:
			to, ok = epoch.StateLogAlignment, true
		case epoch.StatePaused:
			to, ok = epoch.StateMirroring, true
		}
	}
	return to, ok && epoch.Allowed(state, to)
}

// stateImpliesLog reports whether the state in r is one that a partition reaches only after LOG_ALIGNMENT. In such a state, r must describe
// a log.
func stateImpliesLog(r *ledger.PartitionState) bool {
	st := r.State
	if st == epoch.StateFailed {
		st = r.Previous
	}
	switch st {
	case epoch.StateMirroring, epoch.StateEpochFencing, epoch.StateULERecovery, epoch.StatePausing, epoch.StatePaused:
		return true
	}
	return false
}

// commandFits reports whether a command for the state desired is valid for a partition in the given state. A partition can be paused only
// if it is mirroring, pausing or paused. An empty desired state requests no change, and is always valid.
func commandFits(state, desired ledger.State) bool {
	switch desired {
	case epoch.StatePaused:
		return state == epoch.StateMirroring || state == epoch.StateEpochFencing ||
			state == epoch.StatePausing || state == epoch.StatePaused
	case "", epoch.StateMirroring, epoch.StateStopped:
		return true
	}
	return false
}

// readyCommand returns the command from an operator or a switch that the partition must apply now, or nil. A failover command may have to
// wait until the copy has caught up. A paused partition can't catch up, so readyCommand then returns a command that resumes mirroring
// instead. The caller holds mu.
func (p *Partition) readyCommand() *ledger.Command {
	cmd := p.pendingCommand()
	switch {
	case cmd == nil || !p.commandMustWait(cmd):
		return cmd
	case p.rec.State == epoch.StatePaused && p.probe.permit.Seq == cmd.Seq:
		return &ledger.Command{Mirror: cmd.Mirror, Desired: epoch.StateMirroring, Seq: p.rec.CommandSeq, By: cmd.By}
	}
	return nil
}

// pendingCommand returns the newest command from an operator or a switch. It returns nil if there is no command, or if the command has been
// applied already. The caller holds mu.
func (p *Partition) pendingCommand() *ledger.Command {
	s := p.eng.Store.Partition(p.topic, p.partition)
	switch {
	case s == nil || s.Err != nil || s.Command == nil:
		return nil // The ledger has no command for the partition, or the partition's ledger entry is unusable.
	case p.rec == nil:
		return nil // The partition has not loaded its state from the ledger, so it can't apply a command.
	case s.Command.Seq <= p.rec.CommandSeq:
		return nil // The command has been applied already.
	}
	return s.Command
}

// hasPreparedFailover reports whether the pending command is a failover that a switch has stored in advance. The caller holds mu.
func (p *Partition) hasPreparedFailover() bool {
	cmd := p.pendingCommand()
	return cmd != nil && cmd.By.Prepared
}

// isLostSourceSwitch reports whether a command comes from `switch --lost`. switchSeq is the switch sequence number in the command, which is
// 0 for an operator's own command. The caller holds mu.
func (p *Partition) isLostSourceSwitch(switchSeq int64) bool {
	return p.eng.store.ClientLocation(p.rec.Mirror).RoleForSeq(switchSeq).SourceLost()
}

// transitionDue reports whether the partition must change its state now to reach the desired state. The caller holds mu.
func (p *Partition) transitionDue() bool {
	if p.transitionFrom != "" && p.transitionFrom != p.rec.State {
		return true // A ledger write that seemed to fail was stored after all, and the partition has not yet entered the new state.
	}
	if is[pausing](p.state) || is[stopping](p.state) {
		return false // The transition that is under way must end first.
	}
	// The engine with an empty mirror name runs the partitions of all mirrors that were removed from the configuration.
	if p.rec.Mirror != p.eng.Mirror && p.eng.Mirror != "" {
		return false // The partition belongs to another mirror, whose engine makes the transition.
	}
	_, ok := nextState(p.rec.State, p.rec.Desired)
	return ok
}

// applyCommand acknowledges the newest command and moves the partition one state towards the desired state, in one ledger write.
func (p *Partition) applyCommand(ctx context.Context) error {
	p.mu.Lock()
	if p.transitionFrom == "" {
		p.transitionFrom = p.rec.State
	}
	// The variable was holds the state in which this transition began. The ledger (p.rec) may already have a later state, if an earlier try
	// returned an error although its write was stored.
	was := p.transitionFrom
	p.reload()
	p.permitDueFailover()
	cmd := p.readyCommand()
	if was == p.rec.State && p.tryFastFailover(cmd) {
		p.mu.Unlock()
		return nil
	}
	failsBack := p.beginsFailback(cmd)
	due := p.electionCheckDue()
	// `switch --lost` fails a partition over again, even if the partition is still STOPPED from an earlier failover. That happens when the
	// source is lost before the partition has failed back. A log that has never had records for clients (Open returns nil) needs no second
	// failover.
	failsOver := cmd != nil && cmd.Desired == epoch.StateStopped
	again := failsOver && p.rec.Log.Open() != nil && p.isLostSourceSwitch(cmd.By.Mark)
	st := p.asStopped()
	p.mu.Unlock()

	refused := ""
	topicDeleted := false
	if failsBack {
		if due {
			// The destination has had a leader election, and clients get retriable errors until the log has been checked for lost records.
			// That check runs first, because the failback's own checks may take long.
			return st.checkAfterElection(ctx)
		}
		var err error
		refused, err = st.checkFailback(ctx, cmd != nil && cmd.DiscardLocal)
		if err != nil {
			return err
		}
		topicDeleted = refused != "" && p.eng.HidesDeleted && p.sourceLacksTopic(ctx)
	}

	fits := true
	err := p.put(ctx, func(r *ledger.PartitionState) {
		if refused != "" {
			refuseFailback(r, cmd, refused)
			return
		}
		if cmd != nil {
			fits = commandFits(r.State, cmd.Desired)
			ackCommand(r, cmd, fits)
		}
		if again && r.State == epoch.StateStopped {
			// The source was lost before this partition had failed back. STOPPED can't lead directly to STOPPING, so the partition goes
			// through LOG_ALIGNMENT.
			r.State = epoch.StateLogAlignment
			r.DiscardLocal = false
			return
		}
		to, ok := nextState(r.State, r.Desired)
		if !ok {
			return
		}
		r.State = to
		r.Error = ""
		r.Retries = 0
		if to == epoch.StateLogAlignment {
			r.DiscardLocal = cmd != nil && cmd.DiscardLocal
			r.Left = nil
		}
	})
	if err != nil {
		return err
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	now := p.rec.State
	st.checkingSince = time.Time{}
	if now == epoch.StateStopped {
		p.pipe.SetError("", false) // clears the reason why a failback had to wait
	}
	switch {
	case topicDeleted:
		p.slog.Info("the topic doesn't fail back, because it was deleted")
	case refused != "":
		p.slog.Warn("failback refused: the topic stays STOPPED", "err", refused)
	case !fits:
		p.slog.Warn("command skipped: it does not fit the state", "state", was, "command", cmd.Desired, "by", cmd.By)
	case now != was:
		p.slog.Info("state", "from", was, "to", now, "desired", p.rec.Desired)
	}
	p.transitionFrom = ""
	if now == was {
		return nil
	}
	p.pipe.SetError("", false)
	p.enter("resume")
	return nil
}

// ackCommand marks cmd as handled in r. fits says that the command is valid in the partition's current state. Only then is the command also
// applied to r.
func ackCommand(r *ledger.PartitionState, cmd *ledger.Command, fits bool) {
	r.CommandSeq = cmd.Seq
	if !fits {
		return
	}
	if r.State == epoch.StateStopped {
		r.Error = "" // clears the reason why a failback was refused
	}
	again := cmd.Recover
	if cmd.DiscardLocal && r.State == epoch.StateFailed && r.Previous == epoch.StateLogAlignment {
		// The command retries a LOG_ALIGNMENT that failed without --discard-local.
		r.DiscardLocal = true
		again = true
	}
	if cmd.DiscardLocal && !cmd.Recover && r.State == epoch.StateLogAlignment {
		// A command with --discard-local also applies to a LOG_ALIGNMENT that is under way. It allows the alignment to drop records that
		// clients have written to the destination.
		r.DiscardLocal = true
	}
	// A retry returns a FAILED partition to the state in which it failed, and not to LOG_ALIGNMENT. A second LOG_ALIGNMENT would truncate
	// the log at the offset of an old failover, and so drop the records that were mirrored since (F13).
	retries := again && r.State == epoch.StateFailed
	if retries && epoch.AllowedBack(r.State, r.Previous, r.Previous) && r.Previous.Valid() {
		r.State = r.Previous
		r.Error = ""
		r.Retries = 0
	}
	if cmd.Desired != "" {
		r.Desired = cmd.Desired
	}
	if cmd.Desired == epoch.StateMirroring && r.State == epoch.StateStopped {
		r.Mirror = cmd.Mirror
	}
}
