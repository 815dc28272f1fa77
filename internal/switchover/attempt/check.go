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

// checkLimit bounds a whole check.
const checkLimit = 15 * time.Second

// plan is a check together with the way that it has chosen.
type plan struct {
	m      *switchover.Mirror
	st     ledger.Switch // the state that was checked
	states sites.States  // it, and that of the other ledger
	other  otherSide
	check  *switchover.Check
	// forecast is nil unless the running groups were examined.
	forecast *seating.Forecast
}

// check says whether a switch would work now. It changes nothing that a client could notice.
func (s *leader) check(ctx context.Context, r request) (*switchover.Check, error) {
	if r.Lost && r.To != s.Cluster {
		return nil, badRequest("nothing can be checked without the destination", "leave out --check")
	}
	around := s.SiblingsSeq(r.Mirror)
	of := s.Mirrors()[r.Mirror]
	m, err := s.Mirror(r.Mirror)
	if err == nil {
		m, err = s.thrifty(m)
	}
	if err != nil {
		return nil, err
	}
	m = new(*m)
	m.Regular = r.regular
	p := s.plan(ctx, r, m)
	doubt(p.check)
	s.noteSkipping(ctx, p)

	// The check is kept for `lockstep status` only if it tells whether a plain switch would work. So it must have run to its end, without
	// options, and towards the cluster that lacks the clients.
	withoutOptions := !r.Lost && !r.DiscardLocal && r.MaxPause == switchover.DefaultMaxPause
	if ctx.Err() == nil && withoutOptions && r.To == s.away(p.st) {
		s.mu.Lock()
		s.checks[r.Mirror] = checked{*p.check, p.st.Seq + around, of}
		s.mu.Unlock()
	}
	return p.check, nil
}

// away returns the cluster that lacks the clients by a state of this ledger.
func (s *leader) away(st ledger.Switch) sites.Cluster {
	if st.Side == epoch.SideSource {
		return s.Cluster
	}
	return s.Cluster.Other()
}

func (s *leader) plan(ctx context.Context, r request, m *switchover.Mirror) *plan {
	ctx, cancel := transit.WithTimeout(ctx, checkLimit)
	defer cancel()
	m = s.Apart(m)
	p := &plan{m: m, st: s.State(r.Mirror), states: s.States(r.Mirror), other: s.otherSide(m)}
	p.states[s.Cluster] = p.st.Switch
	gates := []switchover.Gate{s.stateGate(r)}
	if left := s.WavesLeft(r.Move); r.unnamed && len(left) > 0 {
		cause, remedy := s.Remain(left)
		gates[0] = switchover.Never("waves", cause,
			problem.Say("%s; %s moves only the clients of no wave", remedy, s.Towards(r.Mirror, r.To)))
	}
	switch {
	case gates[0].Level == switchover.No:
	case r.Lost:
		brief, cancel := context.WithTimeout(ctx, switchover.LostAnswers)
		_, silent := clusterID(brief, m.Source)
		cancel()
		gates = append(gates, s.frontGate(r, p.st), s.instancesGate(r.Mirror, true), p.other.lostGate(p, silent == nil))
		if m.Unknowns != nil {
			gates = append(gates, switchover.Unproven(m.Unknowns())...)
		}
		if m.Gains != nil {
			gates = append(gates, switchover.Gained(m.Gains())...)
		}
	default:
		found := s.examine(ctx, r, p) // they take seconds, in which an instance may come or go
		gates = append(append(gates, s.frontGate(r, p.st), s.instancesNow(r.Mirror)), found...)
	}
	p.check = s.judge(r, m, p.st, gates)
	return p
}

// examine runs the gates that ask the clusters.
func (s *leader) examine(ctx context.Context, r request, p *plan) []switchover.Gate {
	looking, stop := context.WithCancel(ctx)
	defer stop()
	var writers []switchover.Gate
	var wg sync.WaitGroup
	wg.Go(func() { writers = s.writersGate(looking, r, p.m, p.st) })
	gates := append(s.Gates(r.Move, p.m), p.other.gates(ctx, r, p)...)
	if switchover.Obstacle(gates, true) != nil { // a cluster may be away, and one gate says that
		stop()
		wg.Wait()
		return gates
	}
	wg.Wait()
	return append(gates, writers...)
}

// judge needs m only if no gate says no.
func (s *leader) judge(r request, m *switchover.Mirror, st ledger.Switch, gates []switchover.Gate) *switchover.Check {
	c := &switchover.Check{Mirror: r.Mirror, State: st.State(), Back: r.To != s.Cluster, Way: s.Way(), At: time.Now().UTC(), Gates: gates}
	for i := range gates {
		// The other parts of a pause are rounded up, so only a backlog at its measured rate is certain not to fit.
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
	c.Verdict = switchover.Yes(s.called(r.To), gates) + " " + e.String()
	c.Ready = true
	c.PauseMillis = e.pause.Milliseconds()
	c.Waits = e.Waits
	if e.pause > r.MaxPause && !r.Lost {
		c.Gates = append(c.Gates,
			switchover.Warn(pauseGate, fmt.Sprintf("the %s, and a switch is given up after %v (--max-pause)", e.shut(), r.MaxPause),
				cmp.Or(longerPause(e.pause), "make the backlog or the mirror smaller, because no pause may be that long")))
	}
	return c
}

// called names a cluster in a sentence.
func (s *leader) called(c sites.Cluster) string {
	if s.Names[c] == "" {
		return "the " + s.Name(c)
	}
	return "cluster " + s.Names[c]
}

const pauseGate = "pause"

// doubt takes back a yes whose estimate exceeds --max-pause. The switch itself may still be tried, because it costs no more
// than that pause, and only a switch corrects an estimate that is too high.
func doubt(c *switchover.Check) {
	for i := range c.Gates {
		if g := &c.Gates[i]; g.Name == pauseGate {
			g.Level = switchover.No
			c.Ready = false
			c.PauseMillis = 0
			c.Waits = switchover.Waits{}
			c.Verdict = "Ready to switch: no, because " + g.Text
		}
	}
}

// longerPause suggests a --max-pause with some room. It is empty if none that is allowed would do.
func longerPause(needed time.Duration) string {
	if needed >= longestPause {
		return ""
	}
	return fmt.Sprintf("add --max-pause %v if your clients can wait that long", min(2*needed, longestPause).Round(time.Second))
}

// stateGate says whether the ledgers allow an attempt, which is one try of a switch. here and there are the switch's states in this
// cluster's ledger and in the other one's. A state is settled while no attempt is under way.
func (s *leader) stateGate(r request) switchover.Gate {
	const name = "state"
	other := s.otherSide(nil)
	states := s.States(r.Mirror)
	here := s.Stored(r.Mirror, s.Cluster)
	there := s.Stored(r.Mirror, s.Cluster.Other())
	later, ordered := states.Later()
	lost := problem.Run("switch --to", s.Name(r.To), "--lost")
	switch {
	case !s.View.Fresh():
		return switchover.Never(name, "this instance can't read the ledger of "+s.called(s.Cluster),
			problem.Say("look at %s", problem.Run("status")))
	case here.Err != nil || (there.Err != nil && !r.Lost):
		// A state can't be decoded. A switch from a lost cluster needs only this ledger's state, and a planned one needs both.
		return switchover.Never(name, "the switch's state can't be read: "+cmp.Or(here.Err, there.Err).Error(),
			problem.Say("run the release that wrote it; %s shows the releases", problem.Run("instances")))
	case r.Lost && (here.Leader != "" || other.claims(r.Mirror)):
		return switchover.Gate{Name: name, Level: switchover.OK, Text: s.called(r.To) + " answers"}
	case !ordered:
		return switchover.Never(name, "both clusters take writes, because "+string(sites.Disputed),
			problem.Say("if %s is to keep the clients, run %s", s.Name(r.To), lost))
	case states.Says(later) == r.To && here.Settled():
		return switchover.Never(name, "the clients are on "+s.called(r.To)+" already",
			problem.Say("%s moves them", s.Towards(r.Mirror, r.To.Other())))
	case !s.obeyed().View.Fresh():
		return switchover.Never(name, "this instance can't read the ledger of "+s.called(r.To.Other()),
			problem.Say("if that cluster is lost, run %s", lost))
	case (!here.Settled() && !s.Foreign(here)) || !there.Settled():
		// One of the ledgers has an attempt under way. If a separate installation leads it (Foreign), other.obstacle refuses the switch
		// below instead, and says where to run the command.
		return switchover.Never(name, fmt.Sprintf("attempt %d is under way", max(here.Attempt, there.Attempt)),
			"wait for its end, which its --max-pause bounds")
	}
	return *cmp.Or(other.obstacle(r.Mirror), &switchover.Gate{
		Name:  name,
		Level: switchover.OK,
		Text:  "the clients are on " + s.called(r.To.Other()),
	})
}

func (s *leader) frontGate(r request, st ledger.Switch) switchover.Gate {
	if n := len(s.Fronts(r.Mirror)); n > 0 {
		return switchover.Gate{Name: "front", Level: switchover.OK, Text: "the front runs on " + plural.Of(n, "instance")}
	}
	g := switchover.Object("front", "no listener is a front of this mirror, so no client would move",
		"add a listener with `switch: "+r.Mirror+"`, and give clients its address")
	if s.Front(r.Mirror) != nil {
		g = switchover.Object("front", "this instance's front is not registered in the ledger yet",
			problem.Say("wait a few seconds; if that lasts, look at %s", problem.Run("status")))
		g.Passing = true
	}
	if r.Lost || st.Side == epoch.SideDestination {
		g.Level = switchover.Warning
	}
	return g
}

// staysThere is the gate of a failover from a source that is silent. remedy says how to get its last records.
func staysThere(remedy problem.Text) switchover.Gate {
	return switchover.Warn("source", "records that are not mirrored yet stay on the source", remedy)
}

// stillAnswers only warns, because a single broker may answer for a cluster that is useless. moves says that clients would leave it.
func stillAnswers(mirror string, moves bool) switchover.Gate {
	g := switchover.Warn("source", "the source still answers", problem.Say("%s switches without a loss", switchover.Command(mirror)))
	g.Answers = moves
	return g
}

// passLimit is how long a request waits for gates that open by themselves. It is short, because the verb can't be
// interrupted meanwhile. The verb repeats the request instead.
const passLimit = 3 * time.Second

// planToArm is plan, but waits a moment for gates that open by themselves. A check that has said yes may be followed by
// such a state, as when the mirror begins to follow the other cluster after a switch.
func (s *leader) planToArm(ctx context.Context, r request) (*plan, error) {
	for began, pauses := time.Now(), backoff.New(switchover.RetryPause/5, 2*switchover.RetryPause); ; {
		m, err := s.Mirror(r.Mirror)
		if err != nil {
			return nil, err
		}
		if p := s.plan(ctx, r, m); !p.check.Passing(r.Force) || time.Since(began) >= passLimit || !pauses.Sleep(ctx) {
			return p, nil
		}
	}
}
