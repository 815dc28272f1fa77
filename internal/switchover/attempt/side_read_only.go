package attempt

import (
	"context"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/producers/txnnote"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
)

// alone is what [absent] and [peer] have in common: the leader's ledger decides alone, also about the way back.
type alone struct {
	ordered
	s *leader
}

// absent is a source that is only read, so nothing keeps it in step.
type absent struct{ alone }

func (absent) ask(context.Context, *switchover.Mirror, order) (answer, error) {
	return answer{Watched: &watched{}}, nil
}

func (absent) conclude(context.Context, *attempt)       {}
func (alone) raise(_ context.Context, a *attempt) int32 { return a.st.Raise }
func (o alone) claims(mirror string) bool               { return o.s.State(mirror).State() != "POINTED" }

func (o alone) leaving(a *attempt) (txnnote.Book, epoch.Side) {
	return o.s.Book(a.m.Mirror), a.st.Side
}

func (o alone) arm(_ context.Context, a *attempt, p *plan) error { //nolint:unparam // it implements otherSide for both kinds
	a.st.Switch = p.st.Next()
	a.st.Peer = a.other != (absent{o})
	if a.req.Lost {
		a.st.Switch = p.st.SourceLost()
	}
	return nil
}

func (o alone) obstacle(mirror string) *switchover.Gate {
	if o.s.State(mirror).Leader == "" {
		return nil
	}
	return new(switchover.Never("state", "the Lockstep in front of the source decides this mirror's switches",
		problem.Say("run the command there; if it is lost, run %s", switchover.Command(mirror, "--source-lost"))))
}

// lostGate objects if another Lockstep decides the switches and still answers, because its fronts would stay open.
func (alone) lostGate(p *plan, answers bool) switchover.Gate {
	switch {
	case !answers:
		return staysThere(problem.Say("when it is back, %s shows them", problem.Run("late list")))
	case p.st.Leader != "" && p.st.Side == epoch.SideSource:
		return switchover.Object("source", "the Lockstep in front of the source still answers, so both clusters would take writes",
			"switch back there, or end it and run this again")
	}
	return stillAnswers(p.m.Mirror, true)
}

const (
	wayBack = "way back"
	// letItFollow is the remedy for all that only a mirror back to the source can do.
	letItFollow = "let Lockstep mirror back to the source (docs/how-to/read-only.md)"
)

func (o absent) gates(ctx context.Context, r request, p *plan) []switchover.Gate {
	if r.To == o.s.Cluster {
		return append(o.s.gates(ctx, p.m), switchover.Warn(wayBack, "the way back works only until the first write to the destination",
			"to go back later, "+letItFollow))
	}
	return o.returnGates(ctx, p, func() []switchover.Gate { return o.s.atOnceGates(ctx, r, p.m) })
}

// returnGates adds to the gates of a way back what holds with a peer and without. Those gates may take the peer out of the plan.
func (o alone) returnGates(ctx context.Context, p *plan, way func() []switchover.Gate) []switchover.Gate {
	if slices.ContainsFunc(o.s.Partitions(p.m.Mirror), o.s.detached) {
		return []switchover.Gate{
			switchover.Never(wayBack, "a detach has taken topics out of the mirror",
				"mirror this cluster into the other one as a new move"),
		}
	}
	gates := way()
	if switchover.Obstacle(gates, true) != nil {
		return gates
	}
	return append(gates, o.s.undoneGates(ctx, p.m, p.other != absent{o})...)
}

func (s *leader) atOnceGates(ctx context.Context, r request, m *switchover.Mirror) []switchover.Gate {
	ctx, cancel := context.WithTimeout(ctx, switchover.AskLimit)
	defer cancel()
	l, err := s.localWrites(ctx, m)
	if len(l.written) > 0 && !r.DiscardLocal {
		return []switchover.Gate{
			switchover.Never(wayBack,
				"topic "+switchover.Some(l.written)+" was written here, and nothing keeps the source in step", letItFollow),
		}
	}
	if err == nil {
		err = s.takesWrites(ctx, m)
	}
	if err != nil {
		return []switchover.Gate{switchover.Never(wayBack, err.Error(), "mend that, and check again")}
	}
	gates := []switchover.Gate{{Name: wayBack, Level: switchover.OK, Text: "no mirror topic was written here"}}
	if len(l.written) > 0 {
		gates[0] = switchover.Warn(wayBack, "what was written to "+switchover.Some(l.written)+" here will be cut",
			problem.Say("%s writes it out afterwards", problem.Run("diverged export --topic", l.written[0])))
	}
	if len(l.own) > 0 {
		gates = append(gates, switchover.Object("topics", "the records of topic "+switchover.Some(l.own)+" exist only here",
			"add --force if the front's clients don't need them"))
	}
	if m.RightsOnReturn != nil {
		gates = append(gates, m.RightsOnReturn(ctx, m.Clusters, s.Partitions(m.Mirror)))
	}
	return append(gates, s.changesGate(ctx, m))
}

// tellDecision tries until the peer has stored the decision, because its cluster takes no writes until then. A reload may bring the peer back.
func (o alone) tellDecision(ctx context.Context, mirror string, st ledger.Switch) {
	for first := true; ; first = false {
		m, err := o.s.Mirror(mirror)
		if err == nil && m.Peer != nil {
			try, cancel := context.WithTimeout(ctx, switchover.AskLimit)
			_, err = o.s.otherSide(m).ask(try, m, order{State: &st.Switch, By: st.By, Why: st.AbortReason})
			cancel()
			if err == nil {
				return
			}
		}
		if !backoff.Sleep(ctx, switchover.RetryPause) {
			return
		}
		if first && err != nil && m != nil { // a mirror that has left the file has nobody to tell
			o.s.Logger.Warn("the Lockstep in front of the source has not heard the switch's decision yet", "mirror", mirror, "err", err)
		}
	}
}

func (o alone) watch(a *attempt) problem.Text {
	switch {
	case a.to.is == epoch.SideSource:
		return problem.Say("The mirror starts again by itself; %s says when it has caught up.",
			o.s.checkTowards(a.m.Mirror, a.req.To.Other()))
	case a.m.Watch <= 0:
		return problem.Say("Nothing watches the source, because watch_after_failover is off; "+
			"%s finds records that are still written there.", problem.Run("late list"))
	}
	const day = 24 * time.Hour
	long := a.m.Watch.String()
	if a.m.Watch%day == 0 {
		long = plural.Of(int64(a.m.Watch/day), "day")
	}
	return problem.Say("For %s, Lockstep counts the records that are still written to the source; %s shows them.",
		long, problem.Run("late list"))
}
