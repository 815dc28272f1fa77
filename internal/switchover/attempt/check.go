package attempt

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/sites"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/switchover/seating"
)

// checkLimit bounds a whole check.
const checkLimit = 15 * time.Second

// plan is a check together with the way that it has chosen.
type plan struct {
	m      *switchover.Mirror
	st     ledger.Switch // the state that was checked
	states sites.States  // both ledgers' states, for a half
	peer   *peer         // nil if this Lockstep switches alone
	check  *switchover.Check
	// forecast is nil unless the running groups were examined.
	forecast *seating.Forecast
}

// check says whether a switch would work now. It changes nothing that a client could notice.
func (s *leader) check(ctx context.Context, r request) (*switchover.Check, error) {
	around, of := s.SiblingsSeq(r.Mirror), s.Mirrors()[r.Mirror]
	m, err := s.requested(r)
	if err == nil {
		m, err = s.thrifty(m)
	}
	if err != nil {
		return nil, err
	}
	m = new(*m)
	m.Regular = r.regular
	p := s.planFor(ctx, r, m)
	doubt(p.check)
	s.noteSkipping(ctx, p)
	if ctx.Err() == nil && !r.SourceLost && !r.DiscardLocal && r.MaxPause() == switchover.DefaultMaxPause && r.Back == (p.st.Side == epoch.SideDestination) {
		s.mu.Lock()
		s.checks[r.Mirror] = checked{*p.check, p.st.Seq + around, of}
		s.mu.Unlock()
	}
	return p.check, nil
}

func (s *leader) plan(ctx context.Context, r request) (*plan, error) {
	m, err := s.requested(r)
	if err != nil {
		return nil, err
	}
	return s.planFor(ctx, r, m), nil
}

func (s *leader) planFor(ctx context.Context, r request, m *switchover.Mirror) *plan {
	ctx, cancel := transit.WithTimeout(ctx, checkLimit)
	defer cancel()
	m = s.Apart(m)
	p := &plan{m: m, st: s.State(r.Mirror), peer: s.peerOf(m)}
	if s.Paired() {
		p.states = s.States(r.Mirror)
		p.states[s.Cluster] = p.st.Switch
	}
	gates := []switchover.Gate{s.stateGate(r, p.st)}
	if left := s.WavesLeft(r.Request); r.unnamed && len(left) > 0 {
		cause, remedy := s.Remain(left)
		gates[0] = switchover.Never("waves", cause, remedy+"; "+switchover.Command(r.Mirror, "--to", s.Way().To).Hint()+" moves only the clients of no wave")
	}
	if gates[0].Level != switchover.No {
		if gates = append(gates, s.frontGate(r, p.st)); !s.Paired() || r.SourceLost { // or else the fronts answer in the other ledger
			gates = append(gates, s.instancesGate(r.Mirror, r.SourceLost))
		}
		gates = slices.Concat(gates, s.Gates(r.Request, m), s.wayGates(ctx, r, p))
		if r.Back && switchover.Obstacle(gates, true) == nil {
			gates = append(gates, s.undoneGates(ctx, m, p.peer != nil)...)
		}
	}
	p.check = s.judge(r, m, p.st, gates)
	return p
}

// judge needs m only if no gate says no.
func (s *leader) judge(r request, m *switchover.Mirror, st ledger.Switch, gates []switchover.Gate) *switchover.Check {
	c := &switchover.Check{Mirror: r.Mirror, State: st.State(), Back: r.Back, Way: s.Way(), At: time.Now().UTC(), Gates: gates}
	for i := range gates {
		// The other parts of a pause are rounded up, so only a backlog at its measured rate is certain not to fit.
		if g := &gates[i]; g.Level == switchover.Warning && g.BytesPerSecond > 0 && millis(g.CatchUpMillis) > r.MaxPause() {
			g.Level, g.Text = switchover.No, fmt.Sprintf("catching up takes longer than %v (--max-pause): %s", r.MaxPause(), g.Text)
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
	c.Ready, c.PauseMillis, c.Waits, c.Verdict = true, e.pause.Milliseconds(), e.Waits, "Ready to switch: yes, to "+s.goal(r)+". "+e.String()
	if e.pause > r.MaxPause() && !r.SourceLost {
		c.Gates = append(c.Gates, switchover.Warn(pauseGate, fmt.Sprintf("the %s, and a switch is given up after %v (--max-pause)", e.shut(), r.MaxPause()),
			cmp.Or(longerPause(e.pause), "make the backlog or the mirror smaller, because no pause may be that long")))
	}
	return c
}

// goal names the cluster that a request sends the clients to.
func (s *leader) goal(r request) string {
	switch {
	case s.Paired():
		return "cluster " + s.Names[s.Cluster]
	case r.Back:
		return "the source"
	}
	return "the destination"
}

const pauseGate = "pause"

// doubt takes back a yes whose estimate exceeds --max-pause. The switch itself may still be tried, because it costs no more
// than that pause, and only a switch corrects an estimate that is too high.
func doubt(c *switchover.Check) {
	for i := range c.Gates {
		if g := &c.Gates[i]; g.Name == pauseGate {
			g.Level = switchover.No
			c.Ready, c.PauseMillis, c.Waits, c.Verdict = false, 0, switchover.Waits{}, "Ready to switch: no, because "+g.Text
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

func (s *leader) stateGate(r request, st ledger.Switch) switchover.Gate {
	if s.Paired() {
		return s.pairGate(r, s.States(r.Mirror))
	}
	const name = "state"
	switch {
	case !s.View.Fresh():
		return switchover.Never(name, "this instance can't read the ledger on the destination", "look at `lockstep status`")
	case st.Err != nil:
		return switchover.Never(name, "the switch's state can't be read: "+st.Err.Error(), "run the release that wrote it")
	case r.SourceLost && (st.Leader != "" || !st.Settled()):
	case st.Leader != "":
		return switchover.Never(name, "the Lockstep in front of the source decides this mirror's switches", "run the command there; if it is lost, run "+switchover.Command(r.Mirror, "--source-lost").Hint())
	case !st.Settled():
		return switchover.Never(name, fmt.Sprintf("attempt %d is under way at instance %s", st.Attempt, st.Instance), "wait for its end, which its --max-pause bounds")
	case r.Back && st.Side == epoch.SideSource:
		return switchover.Never(name, "the clients are on the source already", switchover.Command(r.Mirror).Hint()+" moves them here")
	case !r.Back && st.Side == epoch.SideDestination:
		return switchover.Never(name, "the clients are on the destination already", switchover.Command(r.Mirror, "--back").Hint()+" moves them back")
	}
	return switchover.Gate{Name: name, Level: switchover.OK, Text: "the clients are on the " + st.Side.String()}
}

func (s *leader) frontGate(r request, st ledger.Switch) switchover.Gate {
	if n := len(s.Fronts(r.Mirror)); n > 0 {
		return switchover.Gate{Name: "front", Level: switchover.OK, Text: "the front runs on " + plural.Of(n, "instance")}
	}
	g := switchover.Object("front", "no listener is a front of this mirror, so no client would move", "add a listener with `switch: "+r.Mirror+"`, and give clients its address")
	if s.Front(r.Mirror) != nil {
		g = switchover.Object("front", "this instance's front is not registered in the ledger yet", "wait a few seconds; if that lasts, look at `lockstep status`")
		g.Passing = true
	}
	if r.SourceLost || st.Side == epoch.SideDestination {
		g.Level = switchover.Warning
	}
	return g
}

// wayGates examines the clusters, and leaves the peer out of the plan if it can't take part.
func (s *leader) wayGates(ctx context.Context, r request, p *plan) []switchover.Gate {
	switch {
	case r.SourceLost:
		return []switchover.Gate{s.lostGate(ctx, p.m, p.st)}
	case s.Paired():
		var consumers switchover.Gate
		var beside sync.WaitGroup
		beside.Go(func() { consumers = s.consumers(ctx, p) })
		gates := s.gates(ctx, p.m)
		beside.Wait()
		return append(gates, consumers, s.instancesNow(r.Mirror))
	case r.Back && slices.ContainsFunc(s.Partitions(r.Mirror), s.detached):
		return []switchover.Gate{switchover.Never("way back", "`lockstep detach` has taken topics out of the mirror", "mirror this cluster into the other one as a new move")}
	case p.peer == nil && r.Back:
		return s.atOnceGates(ctx, r, p.m)
	case p.peer == nil:
		return append(s.gates(ctx, p.m), switchover.Warn("way back", "--back works only until the first write to the destination",
			"to go back later, put a Lockstep in front of the source and set source_admin (docs/how-to/two-parts.md)"))
	}
	gates := s.peerGates(ctx, r, p)
	if !r.Back {
		gates = append(s.gates(ctx, p.m), gates...)
	}
	return gates
}

// lostGate only warns about a source that answers, because a single broker may answer for a cluster that is useless.
// But if another Lockstep decides the switches, its fronts would stay open, and both clusters would take writes.
func (s *leader) lostGate(ctx context.Context, m *switchover.Mirror, st ledger.Switch) switchover.Gate {
	ctx, cancel := context.WithTimeout(ctx, switchover.LostAnswers)
	defer cancel()
	if _, err := clusterID(ctx, m.Source); err != nil {
		remedy := "when it is back, `lockstep late list` shows them"
		if s.Paired() {
			remedy = "when it is back, `lockstep failback --all` cuts them, and `lockstep diverged export --all` saves them"
		} else if m.Peer != nil { // the source is read through the peer, which cuts them when it follows again
			remedy = "when the Lockstep in front of it mirrors back, run `lockstep diverged list` there"
		}
		return switchover.Warn("source", "records that are not mirrored yet stay on the source", remedy)
	}
	if !s.Paired() && st.Leader != "" && st.Side == epoch.SideSource {
		return switchover.Object("source", "the Lockstep in front of the source still answers, so both clusters would take writes", "switch back there, or end it and run this again")
	}
	if s.Paired() && s.fronts.Sites().Disputed {
		return switchover.Warn("source", "records that only the source has stay there", "`lockstep failback --all` then cuts them, and `lockstep diverged export --all` saves them")
	}
	g := switchover.Warn("source", "the source still answers", switchover.Command(m.Mirror).Hint()+" switches without a loss")
	g.Answers = !s.Paired() || s.jointClaim(m).moves
	return g
}

func (s *leader) peerGates(ctx context.Context, r request, p *plan) []switchover.Gate {
	const name = "way back"
	no := func(text, remedy string) []switchover.Gate {
		return []switchover.Gate{switchover.Never(name, text, remedy)}
	}
	a, err := p.peer.ask(ctx, p.m, order{Arrive: r.Back})
	if err != nil {
		return no(err.Error(), "mend that, or remove source_admin from the mirror")
	}
	switch source, err := clusterID(ctx, p.m.Source); {
	case err != nil:
		return no("the source does not answer: "+err.Error(), "check source.bootstrap")
	case source != a.Cluster:
		return no("the Lockstep at "+p.peer.Address+" stands in front of another cluster than the source", "correct source_admin")
	}
	_, follows := a.State.Follow(cmp.Or(a.State.Leader, "new"), p.st.Next())
	switch apart := !follows && r.Back && a.State.State() == "POINTED"; {
	case apart && r.DiscardLocal:
		p.peer = nil
		return s.atOnceGates(ctx, r, p.m)
	case apart:
		return no("both clusters take writes, because the source was switched with --source-lost", "give up the writes here with "+switchover.Command(r.Mirror, "--back", "--discard-local").Hint())
	case !follows:
		return no("the Lockstep at "+p.peer.Address+" is "+a.State.State()+" by a switch of its own", "run the command there")
	case r.DiscardLocal:
		return no("a Lockstep keeps the source in step, so nothing needs to be discarded", "leave out --discard-local")
	}
	if r.Back {
		if err := s.LeadsToPeer(ctx, r.Mirror); err != nil {
			return no(err.Error(), "change the configuration of every instance")
		}
	}
	for i, g := range a.Gates {
		if g.Remedy != "" {
			a.Gates[i].Remedy = "at " + p.peer.Address + ": " + g.Remedy
		}
	}
	text := "the Lockstep at " + p.peer.Address + " will keep the source in step"
	if r.Back {
		text = "the Lockstep at " + p.peer.Address + " mirrors back; the lines below are its own, and call this cluster the source"
	}
	return append([]switchover.Gate{{Name: name, Level: switchover.OK, Text: text}}, a.Gates...)
}

func (s *leader) atOnceGates(ctx context.Context, r request, m *switchover.Mirror) []switchover.Gate {
	const name = "way back"
	ctx, cancel := context.WithTimeout(ctx, switchover.AskLimit)
	defer cancel()
	l, err := s.localWrites(ctx, m)
	if len(l.written) > 0 && !r.DiscardLocal {
		return []switchover.Gate{switchover.Never(name, "topic "+switchover.Some(l.written)+" was written here, and nothing keeps the source in step", "put a Lockstep in front of the source and set source_admin (docs/how-to/two-parts.md)")}
	}
	if err == nil {
		err = s.takesWrites(ctx, m)
	}
	if err != nil {
		return []switchover.Gate{switchover.Never(name, err.Error(), "mend that, and check again")}
	}
	gates := []switchover.Gate{{Name: name, Level: switchover.OK, Text: "no mirror topic was written here"}}
	if len(l.written) > 0 {
		gates[0] = switchover.Warn(name, "what was written to "+switchover.Some(l.written)+" here will be cut", problem.Hint("diverged export --topic", l.written[0])+" writes it out afterwards")
	}
	if len(l.own) > 0 {
		gates = append(gates, switchover.Object("topics", "the records of topic "+switchover.Some(l.own)+" exist only here", "add --force if the front's clients don't need them"))
	}
	return append(gates, s.changesGate(ctx, m))
}

// passLimit is how long a request waits for gates that open by themselves. It is short, because the verb can't be
// interrupted meanwhile. The verb repeats the request instead.
const passLimit = 3 * time.Second

// planToArm is plan, but waits a moment for gates that open by themselves. A check that has said yes may be followed by
// such a state, as when the mirror begins to follow the other cluster after a switch.
func (s *leader) planToArm(ctx context.Context, r request) (*plan, error) {
	for began, pauses := time.Now(), backoff.New(switchover.RetryPause/5, 2*switchover.RetryPause); ; {
		p, err := s.plan(ctx, r)
		if err != nil || !p.check.Passing(r.Force) || time.Since(began) >= passLimit || !pauses.Sleep(ctx) {
			return p, err
		}
	}
}
