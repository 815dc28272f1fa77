package attempt

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/switchover/sites"
	"github.com/lockstep-kafka/lockstep/internal/topics/confignote"
)

// reportNote holds the report of the last switch.
var reportNote = ledger.Declare[switchover.Report]("switch-report", ledger.PerMirror, "9fd705b")

// report returns the report of a mirror's newest switch. Until the switch has ended, the report includes the steps only on the instance
// that runs the switch.
func (s *switchLeader) report(mirror string) (*switchover.Report, error) {
	st := s.State(mirror)
	switch {
	case st.Err != nil:
		return nil, switchover.Unavailable(st.Err)
	case st.Seq == 0:
		return nil, control.Error{Kind: control.NotFound, Cause: fmt.Sprintf("mirror %q has never been switched", mirror)}.Advise(
			"run %s", switchover.Command(mirror, "--check"))
	}
	s.mu.Lock()
	a := s.newestAttempts[mirror]
	s.mu.Unlock()
	var r switchover.Report
	if a != nil {
		a.updateReport(func(own *switchover.Report) { r = *own })
	}
	if r.Attempt != st.Attempt {
		r = s.lastReport(mirror)
	}
	if st.Leader != "" && !s.IsForeign(st) {
		r = switchover.Report{
			Mirror:  mirror,
			Attempt: cmp.Or(r.Attempt, st.Attempt),
			At:      st.At,
			Outcome: switchover.GivenUp,
			Why:     "the other cluster's ledger holds a later decision",
		}
	} else if r.Attempt != st.Attempt || st.Leader != "" {
		r = switchover.Report{Mirror: mirror, Attempt: st.Attempt, By: st.By, At: st.At, Outcome: outcome(st), Why: st.AbortReason}
		r.Back = st.Side == epoch.SideDestination != (r.Outcome == switchover.Switched)
		if r.Outcome == switchover.Switched && s.failoversPending(mirror, st) {
			r.Outcome = switchover.Running
			r.CurrentStep = "open"
		}
	}
	r.State = st.State()
	r.Direction = s.Direction()
	// After a move to the destination, the report shows how the moved clients' logins fare there. It lists the clients that were refused,
	// and counts the expected logins that are still missing.
	movedToDestination := r.Outcome == switchover.Switched && !r.Back
	if m := s.Mirrors()[mirror]; movedToDestination && m != nil && m.LoginResults != nil {
		r.RefusedClients, r.AwaitedLogins = m.LoginResults(r.At)
	}
	for _, p := range r.RefusedClients {
		r.Commands.Add(p.Named...)
	}
	return &r, nil
}

// failoversPending reports whether partitions are still being failed over after a switch has moved the clients. The report must not say
// "switched" during that time.
//
// The instance that runs the switch waits for these partitions itself. Every other instance uses failoversPending instead, as does an
// instance that has restarted. So that the wait is bounded, the result becomes false after failoverWait.
func (s *switchLeader) failoversPending(mirror string, st ledger.Switch) bool {
	since := st.At
	if me := s.View.Instance(s.ID); me != nil && me.Started.After(since) {
		since = me.Started
	}
	return time.Since(since) < failoverWait && slices.ContainsFunc(s.Partitions(mirror), func(p *ledger.Partition) bool {
		if s.View.FailoverDue(p) {
			return true // The partition has yet to fail over.
		}

		// A failover is not finished until Lockstep has removed the config overrides that it uses while mirroring. Configs belong to the
		// whole topic, so only partition 0 is checked.
		return p.Partition == 0 && confignote.Restoring(s.View, p.Topic)
	})
}

// lastReport returns the report that is stored in the ledger, or an empty report. A stored report omits the field Commands, which lists the
// `lockstep` commands that the report's texts mention. lastReport restores that list only for the field Monitoring, the text about what
// happens after the switch.
func (s *switchLeader) lastReport(mirror string) switchover.Report {
	r, _ := reportNote.Value(s.View, mirror) // without the stored report, the outcome is taken from the switch's state
	fitting := problem.Commands{
		s.checkCommand(mirror, sites.First), s.checkCommand(mirror, sites.Second), problem.Run("status"), problem.Run("late list"),
		problem.Run("lift"), problem.Run("failback --all"), problem.Run("diverged export --all --output diverged.jsonl"),
	}
	// r.Monitoring contains no name that a client has chosen, such as a group's name. So anything in it that looks like a command was
	// really suggested by Lockstep.
	r.Commands = fitting.In(r.Monitoring)
	return r
}

func outcome(st ledger.Switch) switchover.Outcome {
	switch {
	case !st.Settled():
		return switchover.Running
	case st.AbortReason != "":
		return switchover.GivenUp
	}
	return switchover.Switched
}

// finish completes the report with the switch's outcome from the ledger, and stores the report in the ledger.
func (a *attempt) finish(ctx context.Context) {
	st := a.s.State(a.m.Mirror)
	if st.Attempt != a.st.Attempt || !st.Settled() || st.Leader != "" {
		return // a newer attempt has replaced this attempt, or the instance is shutting down
	}
	ctx, cancel := context.WithTimeout(ctx, switchover.RequestTimeout)
	defer cancel()
	var r switchover.Report
	a.updateReport(func(own *switchover.Report) { r = *own })
	r.State = st.State()
	r.Outcome = outcome(st)
	r.Why = st.AbortReason
	r.CurrentStep = ""
	if !a.fencedAt.IsZero() {
		r.PauseMillis = max(a.decidedAt.Sub(a.fencedAt).Milliseconds(), 1)
	}
	if a.req.Lost {
		a.awaitFrontsBriefly(ctx, st)
		r.Silent = a.silent
		if len(a.silent) > 0 && a.noMoveNote == nil {
			r.Warnings = append([]string{silentWarning(a.silent)}, r.Warnings...)
		}
	}
	if !a.fencedAt.IsZero() && len(a.silent) == 0 {
		r.Clients = a.s.sumClients(ctx, a.m.Mirror, st)
	}
	a.st = st
	if _, err := a.sendState(ctx, followRequest{Why: st.AbortReason}); err != nil && !a.fencedAt.IsZero() {
		r.Warnings = append(r.Warnings,
			fmt.Sprintf("the source takes no writes until its Lockstep has heard the decision, which is being sent again: %v", err))
	}
	if r.Outcome == switchover.Switched {
		r.Monitoring = r.Commands.Keep(a.other.afterSwitchText(a))
		r.Aborted = a.handover.aborted
		defer a.forgetAdoptions(ctx)
	} else {
		r.Data = ""
		r.ZeroLoss = nil
	}
	a.updateReport(func(own *switchover.Report) { *own = a.withWaves(r) })
	a.s.Logger.Info("the switch has ended", "mirror", r.Mirror, "attempt", r.Attempt,
		"outcome", r.Outcome, "why", r.Why, "pause_ms", r.PauseMillis)
	// Earlier releases refuse a stored report with unknown fields, so these fields are cleared.
	r.Check = nil
	r.Direction = sites.Direction{}
	r.Silent = nil
	r.ZeroLoss = nil
	r.Commands = nil
	if err := a.s.Writer.PutNotes(ctx, reportNote.New(r.Mirror, r)); err != nil {
		a.s.Logger.Warn("other instances can't show the switch's report", "mirror", r.Mirror, "err", err)
	}
}

// sumClients adds up the connection statistics that the fronts have reported for the switch's final state st. It returns nil if a front has
// not reported.
func (s *switchLeader) sumClients(ctx context.Context, mirror string, st ledger.Switch) *switchover.ClientStats {
	ctx, cancel := context.WithTimeout(ctx, switchover.RequestTimeout/2)
	defer cancel()
	st.Lost = true // makes awaitAcks wait only for the fronts
	if s.awaitAcks(ctx, mirror, st) != nil {
		return nil
	}
	var sum switchover.ClientStats
	for _, m := range s.Fronts(mirror) {
		sum.Connections += m.Connections
		sum.Moved += m.Moved
		sum.UnreadResponses += m.Unread
		sum.LongestWaitMillis = max(sum.LongestWaitMillis, m.WaitMillis)
	}
	return &sum
}

// checkCommand returns the `lockstep switch --check` command for a switch of the mirror to the cluster to.
func (s *switchLeader) checkCommand(mirror string, to sites.Cluster) problem.Command {
	return slices.Insert(s.SwitchCommand(mirror, to), 2, "--check")
}
