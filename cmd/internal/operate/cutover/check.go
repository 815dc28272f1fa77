package cutover

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/sites"
)

// checkLimit bounds a whole check.
const checkLimit = 15 * time.Second

// plan is a check together with the way that it has chosen.
type plan struct {
	m      *Mirror
	st     ledger.Switch // the state that was checked
	states sites.States  // both ledgers' states, for a half
	peer   *Peer         // nil if this Lockstep switches alone
	check  *Check
}

// Check says whether a switch would work now. It changes nothing.
func (s *Service) Check(ctx context.Context, r Request) (*Check, error) {
	around := s.siblingsSeq(r.Mirror)
	p, err := s.plan(ctx, r)
	if err != nil {
		return nil, err
	}
	if ctx.Err() == nil && !r.SourceLost && !r.DiscardLocal && r.maxPause() == DefaultMaxPause && r.Back == (p.st.Side == epoch.SideDestination) {
		s.mu.Lock()
		s.checks[r.Mirror] = checked{*p.check, p.st.Seq + around}
		s.mu.Unlock()
	}
	return p.check, nil
}

func (s *Service) plan(ctx context.Context, r Request) (*plan, error) {
	m, err := s.requested(r)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, checkLimit)
	defer cancel()
	m = s.apart(m)
	p := &plan{m: m, st: s.o.View.Switch(r.Mirror), peer: m.Peer}
	if s.pair != nil {
		p.states = s.pair.states(r.Mirror)
		p.states[s.cluster] = p.st.Switch
	}
	gates := []Gate{s.stateGate(r, p.st)}
	if gates[0].Level != No {
		if gates = append(gates, s.frontGate(r, p.st)); s.pair == nil || r.SourceLost { // or else the fronts answer in the other ledger
			gates = append(gates, s.instancesGate(r.Mirror, r.SourceLost))
		}
		gates = slices.Concat(gates, s.wavesGates(r, m), s.forward().orderGates(s.forwardOf(r)), s.wayGates(ctx, r, p))
		if r.Back && obstacle(gates, true) == nil {
			gates = append(gates, s.undoneGates(ctx, m, p.peer != nil)...)
		}
	}
	p.check = s.judge(r, m, p.st, gates)
	return p, nil
}

// judge needs m only if no gate says no.
func (s *Service) judge(r Request, m *Mirror, st ledger.Switch, gates []Gate) *Check {
	c := &Check{Mirror: r.Mirror, State: st.State(), Back: r.Back, Way: s.Way(), At: time.Now().UTC(), Gates: gates}
	for i := range gates {
		// The other parts of a pause are rounded up, so only a backlog at its measured rate is certain not to fit.
		if g := &gates[i]; g.Level == Warning && g.BytesPerSecond > 0 && millis(g.CatchUpMillis) > r.maxPause() {
			g.Level, g.Text = No, fmt.Sprintf("catching up takes longer than %v (--max-pause): %s", r.maxPause(), g.Text)
			if longer := longerPause(millis(g.CatchUpMillis)); longer != "" {
				g.Remedy += ", or " + longer
			}
		}
	}
	if g := obstacle(gates, false); g != nil {
		c.Verdict = "Ready to switch: no, because " + g.Text
		return c
	}
	e := s.estimate(m, gates)
	c.Ready, c.PauseMillis, c.Waits, c.Verdict = true, e.pause.Milliseconds(), e.Waits, "Ready to switch: yes. "+e.String()
	if e.pause > r.maxPause() && !r.SourceLost {
		c.Gates = append(c.Gates, warning("pause", fmt.Sprintf("the switch may take longer than %v (--max-pause)", r.maxPause()),
			cmp.Or(longerPause(e.pause), "make the backlog or the mirror smaller, because no pause may be that long")))
	}
	return c
}

// longerPause suggests a --max-pause with some room. It is empty if none that is allowed would do.
func longerPause(needed time.Duration) string {
	if needed >= longestPause {
		return ""
	}
	return fmt.Sprintf("add --max-pause %v if your clients can wait that long", min(2*needed, longestPause).Round(time.Second))
}

// obstacle returns the first gate that keeps a switch from beginning, or nil.
func obstacle(gates []Gate, force bool) *Gate {
	for i, g := range gates {
		if g.Level == No && (g.Firm || !force) {
			return &gates[i]
		}
	}
	return nil
}

func warning(name, cause, remedy string) Gate {
	return GateOf(problem.Problem{Kind: name, Cause: cause, Remedy: remedy})
}

func objection(name, cause, remedy string) Gate {
	return GateOf(problem.Problem{Kind: name, Blocks: true, Cause: cause, Remedy: remedy})
}

// never is an objection that --force does not pass.
func never(name, cause, remedy string) Gate {
	g := objection(name, cause, remedy)
	g.Firm = true
	return g
}

func (s *Service) stateGate(r Request, st ledger.Switch) Gate {
	if s.pair != nil {
		return s.pairGate(r, s.pair.states(r.Mirror))
	}
	const name = "state"
	switch {
	case !s.o.View.Fresh():
		return never(name, "this instance can't read the ledger on the destination", "look at `lockstep status`")
	case st.Err != nil:
		return never(name, "the switch's state can't be read: "+st.Err.Error(), "run the release that wrote it")
	case r.SourceLost && (st.Leader != "" || !st.Settled()):
	case st.Leader != "":
		return never(name, "the Lockstep in front of the source decides this mirror's switches", "run the command there; if it is lost, run "+command(r.Mirror, "--source-lost").Hint())
	case !st.Settled():
		return never(name, fmt.Sprintf("attempt %d is under way at instance %s", st.Attempt, st.Instance), "wait for its end, which its --max-pause bounds")
	case r.Back && st.Side == epoch.SideSource:
		return never(name, "the clients are on the source already", command(r.Mirror).Hint()+" moves them here")
	case !r.Back && st.Side == epoch.SideDestination:
		return never(name, "the clients are on the destination already", command(r.Mirror, "--back").Hint()+" moves them back")
	}
	return Gate{Name: name, Level: OK, Text: "the clients are on the " + st.Side.String()}
}

func (s *Service) frontGate(r Request, st ledger.Switch) Gate {
	if n := len(s.awaited(r.Mirror, true)); n > 0 {
		return Gate{Name: "front", Level: OK, Text: "the front runs on " + plural.Of(n, "instance")}
	}
	g := objection("front", "no listener is a front of this mirror, so no client would move", "add a listener with `switch: "+r.Mirror+"`, and give clients its address")
	if r.SourceLost || st.Side == epoch.SideDestination {
		g.Level = Warning
	}
	return g
}

func (s *Service) instancesGate(mirror string, lost bool) Gate {
	const name = "instances"
	silent := s.awaited(mirror, lost)
	n := len(silent)
	for _, i := range s.o.View.Instances() {
		if time.Now().Before(i.Lease) {
			delete(silent, i.ID)
		}
	}
	if ids := slices.Sorted(maps.Keys(silent)); len(ids) > 0 && lost {
		return warning(name, "instance "+some(ids)+" is silent, and may go on passing writes to the source", "end it, or take it out of the clients' address")
	} else if len(ids) > 0 {
		return never(name, "instance "+some(ids)+" is silent, and may still pass writes on", "start it again, or make sure that it has ended and run "+problem.Hint("forget", ids[0]))
	}
	if !lost && !ledger.AllServeMoves(s.o.View.Instances(), time.Now()) {
		return never(name, "an instance runs a release that can't switch", "upgrade it; `lockstep instances` shows the releases")
	}
	return Gate{Name: name, Level: OK, Text: fmt.Sprintf("%d of %d are alive", n, n)}
}

// wayGates examines the clusters, and leaves the peer out of the plan if it can't take part.
func (s *Service) wayGates(ctx context.Context, r Request, p *plan) []Gate {
	switch {
	case r.SourceLost:
		return []Gate{s.lostGate(ctx, p.m, p.st)}
	case s.pair != nil:
		return append(p.m.Gates(ctx, p.m.Clusters), s.other().instancesGate(r.Mirror, false))
	case r.Back && slices.ContainsFunc(s.partitions(r.Mirror), s.detached):
		return []Gate{never("way back", "`lockstep detach` has taken topics out of the mirror", "mirror this cluster into the other one as a new move")}
	case p.peer == nil && r.Back:
		return s.atOnceGates(ctx, r, p.m)
	case p.peer == nil:
		return append(p.m.Gates(ctx, p.m.Clusters), warning("way back", "--back works only until the first write to the destination",
			"to go back later, put a Lockstep in front of the source and set source_admin (docs/how-to/switch.md)"))
	}
	gates := s.peerGates(ctx, r, p)
	if !r.Back {
		gates = append(p.m.Gates(ctx, p.m.Clusters), gates...)
	}
	return gates
}

// lostGate only warns about a source that answers, because a single broker may answer for a cluster that is useless.
// But if another Lockstep decides the switches, its fronts would stay open, and both clusters would take writes.
func (s *Service) lostGate(ctx context.Context, m *Mirror, st ledger.Switch) Gate {
	ctx, cancel := context.WithTimeout(ctx, lostAnswers)
	defer cancel()
	if _, err := clusterID(ctx, m.Source); err != nil {
		remedy := "when it is back, `lockstep late list` shows them"
		if s.pair != nil {
			remedy = "when it is back, `lockstep failback --all` cuts them, and `lockstep diverged export --all` saves them"
		} else if m.Peer != nil { // the source is read through the peer, which cuts them when it follows again
			remedy = "when the Lockstep in front of it mirrors back, run `lockstep diverged list` there"
		}
		return warning("source", "records that are not mirrored yet stay on the source", remedy)
	}
	if s.pair == nil && st.Leader != "" && st.Side == epoch.SideSource {
		return objection("source", "the Lockstep in front of the source still answers, so both clusters would take writes", "switch back there, or end it and run this again")
	}
	if s.pair != nil && s.pair.Standing().Disputed {
		return warning("source", "records that only the source has stay there", "`lockstep failback --all` then cuts them, and `lockstep diverged export --all` saves them")
	}
	return warning("source", "the source still answers", command(m.Mirror).Hint()+" switches without a loss")
}

func (s *Service) peerGates(ctx context.Context, r Request, p *plan) []Gate {
	const name = "way back"
	no := func(text, remedy string) []Gate { return []Gate{never(name, text, remedy)} }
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
		return no("both clusters take writes, because the source was switched with --source-lost", "give up the writes here with "+command(r.Mirror, "--back", "--discard-local").Hint())
	case !follows:
		return no("the Lockstep at "+p.peer.Address+" is "+a.State.State()+" by a switch of its own", "run the command there")
	case r.DiscardLocal:
		return no("a Lockstep keeps the source in step, so nothing needs to be discarded", "leave out --discard-local")
	}
	if r.Back {
		if err := s.leadsToPeer(ctx, r.Mirror); err != nil {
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
	return append([]Gate{{Name: name, Level: OK, Text: text}}, a.Gates...)
}

func (s *Service) atOnceGates(ctx context.Context, r Request, m *Mirror) []Gate {
	const name = "way back"
	ctx, cancel := context.WithTimeout(ctx, askLimit)
	defer cancel()
	l, err := s.localWrites(ctx, m)
	if len(l.written) > 0 && !r.DiscardLocal {
		return []Gate{never(name, "topic "+some(l.written)+" was written here, and nothing keeps the source in step", "put a Lockstep in front of the source and set source_admin (docs/how-to/switch.md)")}
	}
	if err == nil {
		err = s.takesWrites(ctx, m)
	}
	if err != nil {
		return []Gate{never(name, err.Error(), "mend that, and check again")}
	}
	gates := []Gate{{Name: name, Level: OK, Text: "no mirror topic was written here"}}
	if len(l.written) > 0 {
		gates[0] = warning(name, "what was written to "+some(l.written)+" here will be cut", problem.Hint("diverged export --topic", l.written[0])+" writes it out afterwards")
	}
	if len(l.own) > 0 {
		gates = append(gates, objection("topics", "the records of topic "+some(l.own)+" exist only here", "add --force if the front's clients don't need them"))
	}
	return append(gates, s.changesGate(ctx, m))
}
