package cutover

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/cmd/internal/operate/control"
	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/sites"
)

// reportNote holds the report of the last switch.
var reportNote = ledger.Declare[Report]("switch-report", ledger.PerMirror, "9fd705b")

// Report describes a mirror's newest attempt. Only the instance that drives it knows the steps before it has ended.
func (s *Service) Report(mirror string) (*Report, error) {
	st := s.o.View.Switch(mirror)
	switch {
	case st.Err != nil:
		return nil, unavailable(st.Err)
	case st.Seq == 0:
		return nil, &control.Error{Kind: control.NotFound, Cause: fmt.Sprintf("mirror %q has never been switched", mirror), Remedy: "run " + command(mirror, "--check").Hint()}
	}
	s.mu.Lock()
	a := s.driven[mirror]
	s.mu.Unlock()
	var r Report
	if a != nil {
		a.note(func(own *Report) { r = *own })
	}
	if r.Attempt != st.Attempt {
		r = s.lastReport(mirror)
	}
	if s.pair != nil && st.Leader != "" {
		r = Report{Mirror: mirror, Attempt: cmp.Or(r.Attempt, st.Attempt), At: st.At, Outcome: GivenUp, Why: "the other cluster's ledger holds a later decision"}
	} else if r.Attempt != st.Attempt || st.Leader != "" {
		r = Report{Mirror: mirror, Attempt: st.Attempt, By: st.By, At: st.At, Outcome: outcome(st), Why: st.Why}
		r.Back = s.pair == nil && st.Side == epoch.SideDestination != (r.Outcome == Switched)
	}
	r.State, r.Way = st.State(), s.Way()
	return &r, nil
}

// lastReport returns the stored report, or an empty one.
func (s *Service) lastReport(mirror string) Report {
	r, _ := reportNote.Value(s.o.View, mirror) // the switch's state tells the outcome without it
	return r
}

func outcome(st ledger.Switch) Outcome {
	switch {
	case !st.Settled():
		return Running
	case st.Why != "":
		return GivenUp
	}
	return Switched
}

// finish completes the report from the decision in the ledger, and stores it.
func (a *attempt) finish(ctx context.Context) {
	st := a.s.o.View.Switch(a.m.Mirror)
	if st.Attempt != a.st.Attempt || !st.Settled() || st.Leader != "" {
		return // a newer attempt has replaced this one, or the instance ends
	}
	ctx, cancel := context.WithTimeout(ctx, askLimit)
	defer cancel()
	var r Report
	a.note(func(own *Report) { r = *own })
	r.State, r.Outcome, r.Why, r.Doing = st.State(), outcome(st), st.Why, ""
	if !a.fenced.IsZero() {
		r.PauseMillis = max(time.Since(a.fenced).Milliseconds(), 1)
	}
	if a.req.SourceLost {
		if a.callFronts(ctx, st); len(a.silent) > 0 {
			r.Silent, r.Warnings = a.silent, append([]string{silentWarning(a.silent)}, r.Warnings...)
		}
	}
	if !a.fenced.IsZero() && len(a.silent) == 0 {
		r.Clients = a.s.clients(ctx, a.m.Mirror, st)
	}
	a.st = st
	if _, err := a.tell(ctx, order{Why: st.Why}); err != nil && !a.fenced.IsZero() {
		r.Warnings = append(r.Warnings, fmt.Sprintf("the source takes no writes until its Lockstep has heard the decision, which is being sent again: %v", err))
	}
	if r.Outcome == Switched {
		r.Watch, r.Aborted = a.watch(), a.handover.aborted
		defer a.forgetAdoptions(ctx)
	} else {
		r.Data, r.ZeroLoss = "", nil
	}
	a.note(func(own *Report) { *own = a.withWaves(r) })
	a.s.o.Logger.Info("the switch has ended", "mirror", r.Mirror, "attempt", r.Attempt, "outcome", r.Outcome, "why", r.Why, "pause_ms", r.PauseMillis)
	r.Check, r.Way = nil, sites.Way{} // earlier releases refuse what they don't know
	r.Silent, r.ZeroLoss = nil, nil
	if err := a.s.o.Writer.PutNotes(ctx, reportNote.New(r.Mirror, r)); err != nil {
		a.s.o.Logger.Warn("other instances can't show the switch's report", "mirror", r.Mirror, "err", err)
	}
}

// clients adds up what the fronts have reported after the decision st. It returns nil if one of them has not.
func (s *Service) clients(ctx context.Context, mirror string, st ledger.Switch) *Clients {
	ctx, cancel := context.WithTimeout(ctx, askLimit/2)
	defer cancel()
	st.Lost = true // only the fronts matter
	if s.acknowledged(ctx, mirror, st) != nil {
		return nil
	}
	var sum Clients
	for _, m := range s.awaited(mirror, true) {
		sum.Connections += m.Connections
		sum.Moved += m.Moved
		sum.Unread += m.Unread
		sum.LongestWaitMillis = max(sum.LongestWaitMillis, m.WaitMillis)
	}
	return &sum
}

func (a *attempt) watch() string {
	switch {
	case a.s.pair != nil && !a.req.SourceLost:
		return "The source follows the destination now; " + slices.Insert(a.s.towards(a.m.Mirror, a.s.cluster.Other().Side()), 2, "--check").Hint() + " says when it has caught up."
	case a.s.pair != nil && a.fenced.IsZero():
		return "When the source is back, `lockstep status` says how it follows again."
	case a.s.pair != nil:
		return "When the source is back, `lockstep failback --all` lets it follow the destination, and cuts what only the source has."
	case a.req.Back:
		return "The mirror starts again by itself; " + command(a.m.Mirror, "--check").Hint() + " says when it has caught up."
	case a.peer != nil && !a.req.SourceLost:
		return "The Lockstep in front of the source refuses writes and mirrors back; " + command(a.m.Mirror, "--check", "--back").Hint() + " says when it has caught up."
	case a.m.Peer != nil && a.req.SourceLost:
		return "When the source is back, start the Lockstep in front of it, which mirrors back and cuts what only the source has."
	case a.m.Watch <= 0:
		return "Nothing watches the source, because watch_after_failover is off; `lockstep late list` finds records that are still written there."
	}
	const day = 24 * time.Hour
	long := a.m.Watch.String()
	if a.m.Watch%day == 0 {
		long = plural.Of(int64(a.m.Watch/day), "day")
	}
	return fmt.Sprintf("For %s, Lockstep counts the records that are still written to the source; `lockstep late list` shows them.", long)
}

// command suggests a switch.
func command(mirror string, flags ...string) problem.Command {
	return problem.Run("switch --mirror", mirror).With(flags...)
}

func quote(name string) string { return problem.Name(name, 100) }

// some names the first few of a list.
func some(names []string) string { return problem.Some(names, 3) }
