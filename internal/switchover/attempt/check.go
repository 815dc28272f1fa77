package attempt

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/members/seating"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/switchover/sites"
)

// checkLimit is the time limit of a whole check before a switch.
const checkLimit = 15 * time.Second

// switchPlan is the result of the checks before a switch, and the switch starts from it. Besides the gates' results, it holds the switch's
// state as each ledger had it during the checks, and the object through which the switch reaches the other cluster.
type switchPlan struct {
	m      *switchover.Mirror
	st     ledger.Switch // the state that was checked
	states sites.States  // the states in both clusters' ledgers, including st
	other  otherCluster
	check  *switchover.Check
	// forecast is nil unless the running groups were examined.
	forecast *seating.Forecast
}

// check reports whether a switch would work now. It changes nothing that a client could notice.
func (s *switchLeader) check(ctx context.Context, r request) (*switchover.Check, error) {
	if r.Lost && r.To != s.Cluster {
		return nil, badRequest("nothing can be checked without the destination", "leave out --check")
	}
	around := s.SiblingsSeq(r.Mirror)
	of := s.Mirrors()[r.Mirror]
	m, err := s.Mirror(r.Mirror)
	if err == nil {
		m, err = s.withSharedSource(m)
	}
	if err != nil {
		return nil, err
	}
	m = new(*m)
	m.Periodic = r.periodic
	p := s.makePlan(ctx, r, m)
	rejectLongPause(p.check)
	s.storeSkippingGroups(ctx, p)

	// Cache the result for `lockstep status`, which shows whether a switch without options would work. So the check must have run to its
	// end, without options, and for a switch to the cluster that the clients are not using.
	withoutOptions := !r.Lost && !r.DiscardLocal && r.MaxPause == switchover.DefaultMaxPause
	if ctx.Err() == nil && withoutOptions && r.To == s.clusterWithoutClients(p.st) {
		s.mu.Lock()
		s.checks[r.Mirror] = cachedCheck{*p.check, p.st.Seq + around, of}
		s.mu.Unlock()
	}
	return p.check, nil
}

// clusterWithoutClients returns the cluster that the clients are not using, according to the state st from this cluster's ledger.
func (s *switchLeader) clusterWithoutClients(st ledger.Switch) sites.Cluster {
	if st.Side == epoch.SideSource {
		return s.Cluster
	}
	return s.Cluster.Other()
}

func (s *switchLeader) makePlan(ctx context.Context, r request, m *switchover.Mirror) *switchPlan {
	ctx, cancel := transit.WithTimeout(ctx, checkLimit)
	defer cancel()
	m = s.WithoutMovedGroups(m)
	p := &switchPlan{m: m, st: s.State(r.Mirror), states: s.States(r.Mirror), other: s.otherCluster(m)}
	p.states[s.Cluster] = p.st.Switch
	gates := []switchover.Gate{s.stateGate(r)}
	if left := s.WavesLeft(r.Move); r.allClients && len(left) > 0 {
		cause, remedy := s.DescribeRemaining(left)
		gates[0] = switchover.RefuseEvenForced("waves", cause,
			problem.Say("%s; %s moves only the clients of no wave", remedy, s.SwitchCommand(r.Mirror, r.To)))
	}
	switch {
	case gates[0].Level == switchover.No:
	case r.Lost:
		brief, cancel := context.WithTimeout(ctx, switchover.LostSourceWait)
		_, silent := clusterID(brief, m.Source)
		cancel()
		gates = append(gates, s.frontGate(r, p.st), s.instancesGate(r.Mirror, true), p.other.lostGate(p, silent == nil))
		if m.Unknowns != nil {
			gates = append(gates, switchover.UnknownClientGates(m.Unknowns())...)
		}
		if m.Gains != nil {
			gates = append(gates, switchover.GainedRightsGates(m.Gains())...)
		}
	default:
		// These gates take seconds, and an instance may start or end meanwhile. So the instances are checked afterwards.
		found := s.runClusterGates(ctx, r, p)
		gates = append(append(gates, s.frontGate(r, p.st), s.plannedInstancesGate(r.Mirror)), found...)
	}
	p.check = s.summariseGates(r, m, p.st, gates)
	return p
}

// runClusterGates runs the gates that send requests to the clusters.
func (s *switchLeader) runClusterGates(ctx context.Context, r request, p *switchPlan) []switchover.Gate {
	searching, stop := context.WithCancel(ctx)
	defer stop()
	var writers []switchover.Gate
	var wg sync.WaitGroup
	wg.Go(func() { writers = s.writersGate(searching, r, p.m, p.st) })
	gates := append(s.Gates(r.Move, p.m), p.other.gates(ctx, r, p)...)
	if switchover.Obstacle(gates, true) != nil { // a cluster may be unreachable, and one gate is enough to report that
		stop()
		wg.Wait()
		return gates
	}
	wg.Wait()
	return append(gates, writers...)
}

// summariseGates combines the gates' results into the result of the whole check. m may be nil if a gate refuses the switch.
func (s *switchLeader) summariseGates(r request, m *switchover.Mirror, st ledger.Switch, gates []switchover.Gate) *switchover.Check {
	c := &switchover.Check{
		Mirror:    r.Mirror,
		State:     st.State(),
		Back:      r.To != s.Cluster,
		Direction: s.Direction(),
		At:        time.Now().UTC(),
		Gates:     gates,
	}
	for i := range gates {
		// Refuse the switch if copying the backlog alone takes longer than --max-pause. Only this time is used, because it comes from a
		// measured rate. The estimate of the clients' whole wait is rounded up, and is too rough to justify a refusal.
		if g := &gates[i]; g.Level == switchover.Warning && g.BytesPerSecond > 0 && millis(g.CatchUpMillis) > r.MaxPause {
			g.Level = switchover.No
			g.Text = fmt.Sprintf("catching up takes longer than %v (--max-pause): %s", r.MaxPause, g.Text)
			if longer := longerPause(millis(g.CatchUpMillis)); longer != "" {
				g.Remedy += ", or " + longer
			}
		}
	}
	if g := switchover.Obstacle(gates, false); g != nil {
		c.Verdict = "Ready to switch: no, because " + g.Text
		return c
	}
	e := s.estimate(m, gates)
	c.Verdict = switchover.ReadySentence(s.clusterPhrase(r.To), gates) + " " + e.String()
	c.Ready = true
	c.PauseMillis = e.pause.Milliseconds()
	c.Waits = e.WaitEstimate
	if e.pause > r.MaxPause && !r.Lost {
		c.Gates = append(c.Gates,
			switchover.Warn(pauseGate, fmt.Sprintf("the %s, and a switch is given up after %v (--max-pause)", e.pauseText(), r.MaxPause),
				cmp.Or(longerPause(e.pause), "make the backlog or the mirror smaller, because no pause may be that long")))
	}
	return c
}

// clusterPhrase returns the words that refer to a cluster in a message, such as "cluster primary".
func (s *switchLeader) clusterPhrase(c sites.Cluster) string {
	if s.Names[c] == "" {
		return "the " + s.Name(c)
	}
	return "cluster " + s.Names[c]
}

const pauseGate = "pause"

// rejectLongPause changes a check's result to "not ready" if clients would probably wait longer than --max-pause. This affects only the
// check, and the operator can still run the switch. That delays the clients by at most --max-pause, and is the only way to correct an
// estimate that is too high.
func rejectLongPause(c *switchover.Check) {
	for i := range c.Gates {
		if g := &c.Gates[i]; g.Name == pauseGate {
			g.Level = switchover.No
			c.Ready = false
			c.PauseMillis = 0
			c.Waits = switchover.WaitEstimate{}
			c.Verdict = "Ready to switch: no, because " + g.Text
		}
	}
}

// longerPause returns advice to use a --max-pause that exceeds needed by a margin. It returns "" if even the longest allowed pause is too
// short.
func longerPause(needed time.Duration) string {
	if needed >= longestPause {
		return ""
	}
	return fmt.Sprintf("add --max-pause %v if your clients can wait that long", min(2*needed, longestPause).Round(time.Second))
}

// stateGate checks whether a new switch can begin, according to the switch states in both clusters' ledgers. For example, it refuses if
// another switch is under way, or if the clients are on the requested cluster already.
func (s *switchLeader) stateGate(r request) switchover.Gate {
	const name = "state"
	other := s.otherCluster(nil)
	states := s.States(r.Mirror)
	here := s.Stored(r.Mirror, s.Cluster)
	there := s.Stored(r.Mirror, s.Cluster.Other())
	later, ordered := states.Later()
	lost := problem.Run("switch --to", s.Name(r.To), "--lost")
	switch {
	case !s.View.Fresh():
		return switchover.RefuseEvenForced(name, "this instance can't read the ledger of "+s.clusterPhrase(s.Cluster),
			problem.Say("look at %s", problem.Run("status")))
	case here.Err != nil || (there.Err != nil && !r.Lost):
		// A state can't be decoded. A switch from a lost cluster needs only this ledger's state, while a planned switch needs both states.
		return switchover.RefuseEvenForced(name, "the switch's state can't be read: "+cmp.Or(here.Err, there.Err).Error(),
			problem.Say("run the release that wrote it; %s shows the releases", problem.Run("instances")))
	case r.Lost && (here.Leader != "" || other.needsLostSwitch(r.Mirror)):
		return switchover.Gate{Name: name, Level: switchover.OK, Text: s.clusterPhrase(r.To) + " answers"}
	case !ordered:
		return switchover.RefuseEvenForced(name, "both clusters take writes, because "+string(sites.Disputed),
			problem.Say("if %s is to keep the clients, run %s", s.Name(r.To), lost))
	case states.ClientsPer(later) == r.To && here.Settled():
		return switchover.RefuseEvenForced(name, "the clients are on "+s.clusterPhrase(r.To)+" already",
			problem.Say("%s moves them", s.SwitchCommand(r.Mirror, r.To.Other())))
	case !s.frontsLeader().View.Fresh():
		return switchover.RefuseEvenForced(name, "this instance can't read the ledger of "+s.clusterPhrase(r.To.Other()),
			problem.Say("if that cluster is lost, run %s", lost))
	case (!here.Settled() && !s.IsForeign(here)) || !there.Settled():
		// One of the ledgers shows a switch under way. This case excludes a switch that a separate Lockstep installation runs (IsForeign).
		// The call of stateObstacle below refuses in that situation, and says where to run the command.
		return switchover.RefuseEvenForced(name, fmt.Sprintf("attempt %d is under way", max(here.Attempt, there.Attempt)),
			"wait for its end, which its --max-pause bounds")
	}
	return *cmp.Or(other.stateObstacle(r.Mirror), &switchover.Gate{
		Name:  name,
		Level: switchover.OK,
		Text:  "the clients are on " + s.clusterPhrase(r.To.Other()),
	})
}

func (s *switchLeader) frontGate(r request, st ledger.Switch) switchover.Gate {
	if n := len(s.Fronts(r.Mirror)); n > 0 {
		return switchover.Gate{Name: "front", Level: switchover.OK, Text: "the front runs on " + plural.Of(n, "instance")}
	}
	g := switchover.Refuse("front", "no listener is a front of this mirror, so no client would move",
		"add a listener with `switch: "+r.Mirror+"`, and give clients its address")
	if s.Front(r.Mirror) != nil {
		g = switchover.Refuse("front", "this instance's front is not registered in the ledger yet",
			problem.Say("wait a few seconds; if that lasts, look at %s", problem.Run("status")))
		g.Transient = true
	}
	if r.Lost || st.Side == epoch.SideDestination {
		g.Level = switchover.Warning
	}
	return g
}

// lostSourceGate returns the warning for a switch with --lost whose source doesn't respond. remedy says how to recover the source's last
// records.
func lostSourceGate(remedy problem.Text) switchover.Gate {
	return switchover.Warn("source", "records that are not mirrored yet stay on the source", remedy)
}

// reachableSourceGate returns the warning for a switch with --lost whose source still responds. It doesn't refuse the switch, because a
// single broker may respond although the cluster is unusable. clientsMove is true if clients would leave the source.
func reachableSourceGate(mirror string, clientsMove bool) switchover.Gate {
	g := switchover.Warn("source", "the source still answers", problem.Say("%s switches without a loss", switchover.Command(mirror)))
	g.LostClusterResponds = clientsMove
	return g
}

// transientGateWait is how long an admin API request for a switch waits for a gate that refuses only temporarily. The wait is short,
// because the operator can't interrupt the command line while its request is in flight. To wait longer, the command line sends the request
// again.
const transientGateWait = 3 * time.Second

// planToArm runs the checks before a switch. If a gate refuses only temporarily, planToArm repeats the checks for a few seconds. This can
// happen even after a successful `switch --check`, for example while the mirror is reversing its direction after an earlier switch.
func (s *switchLeader) planToArm(ctx context.Context, r request) (*switchPlan, error) {
	for began, pauses := time.Now(), backoff.New(switchover.RetryPause/5, 2*switchover.RetryPause); ; {
		m, err := s.Mirror(r.Mirror)
		if err != nil {
			return nil, err
		}
		if p := s.makePlan(ctx, r, m); !p.check.RefusedTransiently(r.Force) || time.Since(began) >= transientGateWait || !pauses.Sleep(ctx) {
			return p, nil
		}
	}
}
