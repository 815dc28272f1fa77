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

// report describes a mirror's newest attempt. Only the instance that drives it knows the steps before it has ended.
func (s *leader) report(mirror string) (*switchover.Report, error) {
	st := s.State(mirror)
	switch {
	case st.Err != nil:
		return nil, switchover.Unavailable(st.Err)
	case st.Seq == 0:
		return nil, control.Error{Kind: control.NotFound, Cause: fmt.Sprintf("mirror %q has never been switched", mirror)}.Advise(
			"run %s", switchover.Command(mirror, "--check"))
	}
	s.mu.Lock()
	a := s.driven[mirror]
	s.mu.Unlock()
	var r switchover.Report
	if a != nil {
		a.note(func(own *switchover.Report) { r = *own })
	}
	if r.Attempt != st.Attempt {
		r = s.lastReport(mirror)
	}
	if st.Leader != "" && !s.Foreign(st) {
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
		if r.Outcome == switchover.Switched && s.opening(mirror, st) {
			r.Outcome = switchover.Running
			r.Doing = "open"
		}
	}
	r.State = st.State()
	r.Way = s.Way()
	// After a move to the destination, Arrival names the clients that it refuses, and counts the logins that have yet to come.
	movedToDestination := r.Outcome == switchover.Switched && !r.Back
	if m := s.Mirrors()[mirror]; movedToDestination && m != nil && m.Arrival != nil {
		r.Refused, r.Awaited = m.Arrival(r.At)
	}
	for _, p := range r.Refused {
		r.Commands.Add(p.Named...)
	}
	return &r, nil
}

// opening reports whether partitions are still being failed over after the switch has moved the clients, so that the report must not say
// "switched" yet. The attempt's own report waits for them. This serves where another instance drives the attempt, or has died since. It
// gives up as late as that report would.
func (s *leader) opening(mirror string, st ledger.Switch) bool {
	since := st.At
	if me := s.View.Instance(s.ID); me != nil && me.Started.After(since) {
		since = me.Started
	}
	return time.Since(since) < stopsWait && slices.ContainsFunc(s.Partitions(mirror), func(p *ledger.Partition) bool {
		if s.View.FailoverDue(p) {
			return true // The partition has yet to fail over.
		}

		// Mirroring overrides some topic configs, and the topic may not have the source's values back yet. One partition is enough to ask.
		return p.Partition == 0 && confignote.Restoring(s.View, p.Topic)
	})
}

// lastReport returns the stored report, or an empty one. It has only the commands of [otherSide.watch].
func (s *leader) lastReport(mirror string) switchover.Report {
	r, _ := reportNote.Value(s.View, mirror) // the switch's state tells the outcome without it
	fitting := problem.Commands{
		s.checkTowards(mirror, sites.First), s.checkTowards(mirror, sites.Second), problem.Run("status"), problem.Run("late list"),
		problem.Run("lift"), problem.Run("failback --all"), problem.Run("diverged export --all --output cut.jsonl"),
	}
	r.Commands = fitting.In(r.Watch) // that sentence has no name that a client has chosen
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

// finish completes the report from the decision in the ledger, and stores it.
func (a *attempt) finish(ctx context.Context) {
	st := a.s.State(a.m.Mirror)
	if st.Attempt != a.st.Attempt || !st.Settled() || st.Leader != "" {
		return // a newer attempt has replaced this one, or the instance ends
	}
	ctx, cancel := context.WithTimeout(ctx, switchover.AskLimit)
	defer cancel()
	var r switchover.Report
	a.note(func(own *switchover.Report) { r = *own })
	r.State = st.State()
	r.Outcome = outcome(st)
	r.Why = st.AbortReason
	r.Doing = ""
	if !a.fenced.IsZero() {
		r.PauseMillis = max(a.decided.Sub(a.fenced).Milliseconds(), 1)
	}
	if a.req.Lost {
		a.callFronts(ctx, st)
		r.Silent = a.silent
		if len(a.silent) > 0 && a.staying == nil {
			r.Warnings = append([]string{silentWarning(a.silent)}, r.Warnings...)
		}
	}
	if !a.fenced.IsZero() && len(a.silent) == 0 {
		r.Clients = a.s.clients(ctx, a.m.Mirror, st)
	}
	a.st = st
	if _, err := a.tell(ctx, order{Why: st.AbortReason}); err != nil && !a.fenced.IsZero() {
		r.Warnings = append(r.Warnings,
			fmt.Sprintf("the source takes no writes until its Lockstep has heard the decision, which is being sent again: %v", err))
	}
	if r.Outcome == switchover.Switched {
		r.Watch = r.Commands.Keep(a.other.watch(a))
		r.Aborted = a.handover.aborted
		defer a.forgetAdoptions(ctx)
	} else {
		r.Data = ""
		r.ZeroLoss = nil
	}
	a.note(func(own *switchover.Report) { *own = a.withWaves(r) })
	a.s.Logger.Info("the switch has ended", "mirror", r.Mirror, "attempt", r.Attempt,
		"outcome", r.Outcome, "why", r.Why, "pause_ms", r.PauseMillis)
	// earlier releases refuse what they don't know
	r.Check = nil
	r.Way = sites.Way{}
	r.Silent = nil
	r.ZeroLoss = nil
	r.Commands = nil
	if err := a.s.Writer.PutNotes(ctx, reportNote.New(r.Mirror, r)); err != nil {
		a.s.Logger.Warn("other instances can't show the switch's report", "mirror", r.Mirror, "err", err)
	}
}

// clients adds up what the fronts have reported after the decision st. It returns nil if one of them has not.
func (s *leader) clients(ctx context.Context, mirror string, st ledger.Switch) *switchover.Clients {
	ctx, cancel := context.WithTimeout(ctx, switchover.AskLimit/2)
	defer cancel()
	st.Lost = true // only the fronts matter
	if s.acknowledged(ctx, mirror, st) != nil {
		return nil
	}
	var sum switchover.Clients
	for _, m := range s.Fronts(mirror) {
		sum.Connections += m.Connections
		sum.Moved += m.Moved
		sum.Unread += m.Unread
		sum.LongestWaitMillis = max(sum.LongestWaitMillis, m.WaitMillis)
	}
	return &sum
}

// checkTowards suggests the check of a switch.
func (s *leader) checkTowards(mirror string, to sites.Cluster) problem.Command {
	return slices.Insert(s.Towards(mirror, to), 2, "--check")
}
