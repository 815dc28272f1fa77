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

// singleLedger implements the steps of a switch for an installation that has only the destination's ledger. The states of every switch are
// stored there, even for a switch back to the source. The two types that represent the source in such an installation embed singleLedger:
// [readOnlySource] and [peer].
type singleLedger struct {
	followerSteps
	s *switchLeader
}

// readOnlySource represents, in a switch, a source cluster that Lockstep only reads from. The cluster has no ledger, and nothing is
// mirrored back into it, so most steps of a switch have nothing to do there.
type readOnlySource struct{ singleLedger }

func (readOnlySource) send(context.Context, *switchover.Mirror, followRequest) (followResponse, error) {
	return followResponse{TrackedWrites: &trackedWrites{}}, nil
}

func (readOnlySource) conclude(context.Context, *attempt)           {}
func (singleLedger) epochRaise(_ context.Context, a *attempt) int32 { return a.st.Raise }
func (o singleLedger) needsLostSwitch(mirror string) bool {
	return o.s.State(mirror).State() != "POINTED"
}

func (o singleLedger) sourceTxnStore(a *attempt) (txnnote.Store, epoch.Side) {
	return o.s.TxnNotes(a.m.Mirror), a.st.Side
}

func (o singleLedger) arm(_ context.Context, a *attempt, p *switchPlan) error { //nolint:unparam // it implements otherCluster for both kinds
	a.st.Switch = p.st.Next()
	a.st.Peer = a.other != (readOnlySource{o})
	if a.req.Lost {
		a.st.Switch = p.st.SourceLost()
	}
	return nil
}

func (o singleLedger) stateObstacle(mirror string) *switchover.Gate {
	if o.s.State(mirror).Leader == "" {
		return nil
	}
	return new(switchover.RefuseEvenForced("state", "the Lockstep in front of the source decides this mirror's switches",
		problem.Say("run the command there; if it is lost, run %s", switchover.Command(mirror, "--source-lost"))))
}

// lostGate checks the operator's declaration, with --lost, that the source is lost. It refuses if the source still responds, and a separate
// Lockstep installation there controls the switches. That installation's fronts would keep passing writes to the source.
func (singleLedger) lostGate(p *switchPlan, responds bool) switchover.Gate {
	switch {
	case !responds:
		return lostSourceGate(problem.Say("when it is back, %s shows them", problem.Run("late list")))
	case p.st.Leader != "" && p.st.Side == epoch.SideSource:
		return switchover.Refuse("source", "the Lockstep in front of the source still answers, so both clusters would take writes",
			"switch back there, or end it and run this again")
	}
	return reachableSourceGate(p.m.Mirror, true)
}

const (
	switchBackGate = "way back"
	// mirrorBackRemedy is the advice for every problem that only mirroring back to the source can solve.
	mirrorBackRemedy = "let Lockstep mirror back to the source (docs/how-to/read-only.md)"
)

func (o readOnlySource) gates(ctx context.Context, r request, p *switchPlan) []switchover.Gate {
	if r.To == o.s.Cluster {
		return append(o.s.mirrorGates(ctx, p.m),
			switchover.Warn(switchBackGate, "the way back works only until the first write to the destination",
				"to go back later, "+mirrorBackRemedy))
	}
	return o.switchBackGates(ctx, p, func() []switchover.Gate { return o.s.unmirroredBackGates(ctx, r, p.m) })
}

// switchBackGates returns the gates for a switch back to the source. It first calls specificGates, whose gates depend on whether a separate
// Lockstep installation runs in front of the source. Then it adds the gates that always apply. specificGates may change p.other, if
// --discard-local lets the switch run without that installation.
func (o singleLedger) switchBackGates(ctx context.Context, p *switchPlan, specificGates func() []switchover.Gate) []switchover.Gate {
	if slices.ContainsFunc(o.s.Partitions(p.m.Mirror), o.s.detached) {
		return []switchover.Gate{
			switchover.RefuseEvenForced(switchBackGate, "a detach has taken topics out of the mirror",
				"mirror this cluster into the other one as a new move"),
		}
	}
	gates := specificGates()
	if switchover.Obstacle(gates, true) != nil {
		return gates
	}
	return append(gates, o.s.undoneGates(ctx, p.m, p.other != readOnlySource{o})...)
}

// unmirroredBackGates returns the gates for a switch back to a source that has not been mirroring this cluster.
func (s *switchLeader) unmirroredBackGates(ctx context.Context, r request, m *switchover.Mirror) []switchover.Gate {
	ctx, cancel := context.WithTimeout(ctx, switchover.RequestTimeout)
	defer cancel()
	l, err := s.readLocalWrites(ctx, m)
	if len(l.written) > 0 && !r.DiscardLocal {
		return []switchover.Gate{
			switchover.RefuseEvenForced(switchBackGate,
				"topic "+switchover.FirstFew(l.written)+" was written here, and nothing keeps the source in step", mirrorBackRemedy),
		}
	}
	if err == nil {
		err = s.checkSourceWritable(ctx, m)
	}
	if err != nil {
		return []switchover.Gate{switchover.RefuseEvenForced(switchBackGate, err.Error(), "mend that, and check again")}
	}
	gates := []switchover.Gate{{Name: switchBackGate, Level: switchover.OK, Text: "no mirror topic was written here"}}
	if len(l.written) > 0 {
		gates[0] = switchover.Warn(switchBackGate, "what was written to "+switchover.FirstFew(l.written)+" here will be hidden",
			problem.Say("%s writes it out afterwards", problem.Run("diverged export --topic", l.written[0])))
	}
	if len(l.unmirrored) > 0 {
		gates = append(gates, switchover.Refuse("topics", "the records of topic "+switchover.FirstFew(l.unmirrored)+" exist only here",
			"add --force if the front's clients don't need them"))
	}
	if m.RightsOnReturn != nil {
		gates = append(gates, m.RightsOnReturn(ctx, m.Clusters, s.Partitions(m.Mirror)))
	}
	return append(gates, s.changesGate(ctx, m))
}

// resendDecision sends a switch's final state to the peer, which is a separate Lockstep installation in front of the source. The peer
// refuses writes to the source until it has that state, so resendDecision retries until it succeeds. It keeps trying even if no peer is
// configured, because a reload of the configuration may add the peer again.
func (o singleLedger) resendDecision(ctx context.Context, mirror string, st ledger.Switch) {
	for first := true; ; first = false {
		m, err := o.s.Mirror(mirror)
		if err == nil && m.Peer != nil {
			try, cancel := context.WithTimeout(ctx, switchover.RequestTimeout)
			_, err = o.s.otherCluster(m).send(try, m, followRequest{State: &st.Switch, By: st.By, Why: st.AbortReason})
			cancel()
			if err == nil {
				return
			}
		}
		if !backoff.Sleep(ctx, switchover.RetryPause) {
			return
		}
		if first && err != nil && m != nil { // don't warn about a mirror that was removed from the configuration
			o.s.Logger.Warn("the Lockstep in front of the source has not heard the switch's decision yet", "mirror", mirror, "err", err)
		}
	}
}

func (o singleLedger) afterSwitchText(a *attempt) problem.Text {
	switch {
	case a.to.side == epoch.SideSource:
		return problem.Say("The mirror starts again by itself; %s says when it has caught up.",
			o.s.checkCommand(a.m.Mirror, a.req.To.Other()))
	case a.m.MonitorFor <= 0:
		return problem.Say("Nothing watches the source, because watch_after_failover is off; "+
			"%s finds records that are still written there.", problem.Run("late list"))
	}
	const day = 24 * time.Hour
	long := a.m.MonitorFor.String()
	if a.m.MonitorFor%day == 0 {
		long = plural.Of(int64(a.m.MonitorFor/day), "day")
	}
	return problem.Say("For %s, Lockstep counts the records that are still written to the source; %s shows them.",
		long, problem.Run("late list"))
}
