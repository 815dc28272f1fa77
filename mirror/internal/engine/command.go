package engine

import (
	"context"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// A command in the ledger says where the operator wants a partition. Its owner obeys
// with one ledger write, and then enters the new state (state.go).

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

// begunState reports whether a record's state implies that its log has a generation.
func begunState(r *ledger.PartitionState) bool {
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

// accepts reports whether a command makes sense in a state. Only a partition that is mirroring or is pausing already can be paused. An
// empty desired state asks for no change.
func accepts(state, desired ledger.State) bool {
	switch desired {
	case epoch.StatePaused:
		return state == epoch.StateMirroring || state == epoch.StateEpochFencing ||
			state == epoch.StatePausing || state == epoch.StatePaused
	case "", epoch.StateMirroring, epoch.StateStopped:
		return true
	}
	return false
}

// command returns the command to obey now, or nil. While a stop waits for the
// partition to catch up, a paused partition is told to resume. mu is held.
func (p *Partition) command() *ledger.Command {
	cmd := p.pendingCommand()
	switch {
	case cmd == nil || !p.holdsBack(cmd):
		return cmd
	case p.rec.State == epoch.StatePaused && p.probe.stop.Seq == cmd.Seq:
		return &ledger.Command{Mirror: cmd.Mirror, Desired: epoch.StateMirroring, Seq: p.rec.CommandSeq, By: cmd.By}
	}
	return nil
}

// pendingCommand returns the operator's or the switch's newest command, unless it has been obeyed. p.rec is the partition's state as the
// ledger stores it, and has the sequence number of the last command that was obeyed. mu is held.
func (p *Partition) pendingCommand() *ledger.Command {
	s := p.eng.Store.Partition(p.topic, p.partition)
	switch {
	case s == nil || s.Err != nil || s.Command == nil:
		return nil // The ledger has no command, or its entry can't be used.
	case p.rec == nil:
		return nil // The partition has not begun, so it can't obey anything.
	case s.Command.Seq <= p.rec.CommandSeq:
		return nil // The command has been obeyed already.
	}
	return s.Command
}

// awaitsSwitch reports whether the pending command is a prepared stop. mu is held.
func (p *Partition) awaitsSwitch() bool {
	cmd := p.pendingCommand()
	return cmd != nil && cmd.By.Prepared
}

// forLostSource reports whether a command comes from `switch --lost`. Its mark names the state of the switch that has given it, and is 0
// for an operator's own command. mu is held.
func (p *Partition) forLostSource(mark int64) bool {
	return p.eng.store.Clients(p.rec.Mirror).RoleForSeq(mark).SourceLost()
}

// stepDue reports whether the desired state asks for a transition. mu is held.
func (p *Partition) stepDue() bool {
	if p.stepping != "" && p.stepping != p.rec.State {
		return true // A write of unknown outcome has landed, and the partition has yet to enter its state.
	}
	if is[pausing](p.state) || is[stopping](p.state) {
		return false // The transition that is under way must end first.
	}
	// The engine without a mirror's name runs the partitions of all mirrors that were removed from the configuration.
	if p.rec.Mirror != p.eng.Mirror && p.eng.Mirror != "" {
		return false // The partition belongs to another mirror, whose engine takes the step.
	}
	_, ok := nextState(p.rec.State, p.rec.Desired)
	return ok
}

// obey acknowledges the newest command and moves towards the desired state, in one ledger write.
func (p *Partition) obey(ctx context.Context) error {
	p.mu.Lock()
	if p.stepping == "" {
		p.stepping = p.rec.State
	}
	was := p.stepping // matches p.state; p.rec is ahead if an earlier write has landed after all
	p.reload()
	p.permitDue()
	cmd := p.command()
	if was == p.rec.State && p.stopClean(cmd) {
		p.mu.Unlock()
		return nil
	}
	leaves := p.leaves(cmd)
	due := p.watchDue()
	// `switch --lost` fails a partition over again, even if it is still STOPPED from an earlier failover. That happens when the source is
	// lost before the partition has failed back. A log without an open span has never had records for clients.
	stops := cmd != nil && cmd.Desired == epoch.StateStopped
	again := stops && p.rec.Log.Open() != nil && p.forLostSource(cmd.By.Mark)
	st := p.asStopped()
	p.mu.Unlock()

	refused := ""
	if leaves {
		if due {
			return st.watch(ctx) // clients may be waiting for this check, so a held start must not delay it
		}
		var err error
		refused, err = st.rehearse(ctx, cmd != nil && cmd.DiscardLocal)
		if err != nil {
			return err
		}
	}

	took := true
	err := p.put(ctx, func(r *ledger.PartitionState) {
		if refused != "" {
			refuseStart(r, cmd, refused)
			return
		}
		if cmd != nil {
			took = accepts(r.State, cmd.Desired)
			note(r, cmd, took)
		}
		if again && r.State == epoch.StateStopped {
			// The source was lost before the start that follows a switch back. No other state leads to STOPPING.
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
	st.rehearsed = time.Time{}
	if now == epoch.StateStopped {
		p.pipe.SetError("", false) // clears the reason why a start was held
	}
	switch {
	case refused != "":
		p.slog.Warn("failback refused: the topic stays STOPPED", "err", refused)
	case !took:
		p.slog.Warn("command skipped: it does not fit the state", "state", was, "command", cmd.Desired, "by", cmd.By)
	case now != was:
		p.slog.Info("state", "from", was, "to", now, "desired", p.rec.Desired)
	}
	p.stepping = ""
	if now == was {
		return nil
	}
	p.pipe.SetError("", false)
	p.enter("resume")
	return nil
}

// note acknowledges a command in the record, and applies it if it fits the state.
func note(r *ledger.PartitionState, cmd *ledger.Command, fits bool) {
	r.CommandSeq = cmd.Seq
	if !fits {
		return
	}
	if r.State == epoch.StateStopped {
		r.Error = "" // clears the reason why a start was refused
	}
	again := cmd.Recover
	if cmd.DiscardLocal && r.State == epoch.StateFailed && r.Previous == epoch.StateLogAlignment {
		// retries a start that failed without --discard-local
		r.DiscardLocal = true
		again = true
	}
	if cmd.DiscardLocal && !cmd.Recover && r.State == epoch.StateLogAlignment {
		r.DiscardLocal = true // the topic has got records of its own since it was announced
	}
	// A retry takes a FAILED partition back to the state in which it has failed. Another LOG_ALIGNMENT would cut the log where an old
	// failover has ended, and so drop records that were mirrored since (F13).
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
