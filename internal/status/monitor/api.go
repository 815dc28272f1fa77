package monitor

import (
	"context"
	"net/url"
	"slices"

	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/control/admin"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/switchover/sites"
)

// PathOverview is the path at which the admin API serves the [Overview].
const PathOverview = "/v1/overview"

// Overview is the admin API's response for the first screen of the status page. It contains the verdict, the data for the charts, the
// checks of switches, the drills, the recent events and the instances.
type Overview struct {
	Verdict     *verdict.Result       `json:"verdict"`
	Instance    string                `json:"instance"` // the instance that responds
	Destination string                `json:"destination"`
	Sources     map[string]string     `json:"sources"` // bootstrap addresses by mirror
	History     map[string][]Point    `json:"history"` // by mirror
	Switches    []switchover.Check    `json:"switches"`
	Drills      []*ledger.DrillResult `json:"drills"`
	Events      []Event               `json:"events"` // newest first
	Instances   []control.Instance    `json:"instances"`
	Clusters    *switchover.Sites     `json:"clusters,omitempty"` // set only in an installation at two sites
	// Direction is set only if one cluster is read_only. That cluster is then always the source.
	Direction sites.Direction `json:"way,omitzero"`
	// Verbs lists for each mirror which of pause, resume, failover and failback would be accepted and have an effect.
	Verbs map[string][]control.Verb `json:"verbs"`
	Waves []Wave                    `json:"waves,omitempty"` // absent unless a mirror has waves
}

// Overview returns the overview.
func (m *Monitor) Overview() *Overview {
	o := &Overview{
		Verdict: m.Verdict(), Instance: m.o.ID, Destination: m.o.Destination, Sources: map[string]string{}, History: map[string][]Point{},
		Switches: append([]switchover.Check{}, m.o.Checks()...), Drills: []*ledger.DrillResult{}, Instances: m.o.Control.Instances(),
	}
	o.Events, _ = m.events()
	for _, d := range m.o.Control.DeclaredMirrors() {
		o.Sources[d.Name] = d.Source
	}
	o.Verbs = map[string][]control.Verb{}
	if m.twoSites != nil {
		m.twoSites.addSites(o)
	} else {
		o.Direction = m.o.Direction()
	}
	for _, x := range o.Verdict.Mirrors {
		of := m
		if s := o.Clusters; s != nil && len(s.WavesElsewhere) > 0 && s.ClusterOf(x.Name) != m.o.Direction().From {
			of = m.twoSites.Other
		}
		withdrawStaleYes(o.Switches, &x, o.Verdict.Troubles)
		o.Verbs[x.Name] = of.o.Control.AvailableVerbs(x.Name)
		o.History[x.Name] = of.historyOf(x.Name)
		if d := of.o.View.LastDrill(x.Name); d != nil {
			o.Drills = append(o.Drills, d)
		}
	}
	o.withdrawStaleNo()
	if m.o.Direction() != (sites.Direction{}) {
		m.applyClusterNames(o)
	}
	m.addWaves(o)
	o.reconcileChecks()
	for i, t := range o.Verdict.Troubles {
		// If everything that blocks a failover will end by itself, the verdict advises the operator to wait. A remedy for a blocking
		// problem would contradict that advice, so the remedy is removed. Remedies that speed up a lagging copy or a fill are kept.
		aboutSpeed := t.Kind == verdict.KindBehind || t.Kind == verdict.KindFill
		if t.Blocks && o.Verdict.UnderWay() && !aboutSpeed {
			o.Verdict.Troubles[i].Remedy = ""
			o.Verdict.Troubles[i].Command = nil
		}
	}
	return o
}

// applyClusterNames puts the clusters' configured names into the overview's checks, events and drills.
func (m *Monitor) applyClusterNames(o *Overview) {
	for i := range o.Switches {
		c := &o.Switches[i]
		w := c.Wording()
		c.Verdict = w.Text(c.Verdict, switchover.Commands(c.Gates)...)
		c.Gates = slices.Clone(c.Gates)
		for j := range c.Gates {
			g := &c.Gates[j]
			g.Text = w.Text(g.Text, g.Commands...)
			g.Remedy = w.Text(g.Remedy, g.Commands...)
			g.Commands = w.Commands(g.Commands)
		}
	}
	o.Events = rewordEvents(o.Events, m.o.Direction())
	if m.twoSites != nil {
		o.Events = m.twoSites.events(o.Events)
	}
	w := m.o.Direction().Wording()
	for i, d := range o.Drills {
		o.Drills[i] = new(*d)
		o.Drills[i].Text = w.Text(d.Text)
	}
}

func rewordEvents(events []Event, direction sites.Direction) []Event {
	for i := range events {
		events[i].Text = direction.Wording().Text(events[i].Text)
	}
	return events
}

// reconcileChecks keeps the overview's checks of planned switches from contradicting the verdict. It replaces a check's result "Ready to
// switch: no" in two cases:
//   - The instance is still starting. The check then mistakes a cluster that has not been read yet for a lost cluster.
//   - The source is gone. An operator could then misread the "no" as "a failover is impossible".
func (o *Overview) reconcileChecks() {
	for i := range o.Switches {
		c := &o.Switches[i]
		situation := o.Verdict.Situation
		if j := slices.IndexFunc(o.Verdict.Mirrors, func(m verdict.Mirror) bool { return m.Name == c.Mirror }); j >= 0 {
			situation = o.Verdict.Mirrors[j].Situation
		}
		switch {
		case c.Ready:
		case situation == verdict.IsStarting:
			c.Gates = []switchover.Gate{}
			c.Verdict = "Ready to switch: not known yet"
		case situation == verdict.IsGone:
			c.Verdict = "A planned switch needs both clusters, but a failover does not."
		}
	}
}

func (m *Monitor) historyOf(mirror string) []Point {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Clone(m.history[mirror])
}

// withdrawStaleYes resets a stored "Ready to switch: yes" that is out of date. That is the case if one of the mirror's clusters has stopped
// responding, or if some partitions are no longer mirrored. Otherwise the overview would show the "yes" beside problems that contradict it.
func withdrawStaleYes(checks []switchover.Check, m *verdict.Mirror, troubles []problem.Problem) {
	halting := []string{verdict.KindDestination, verdict.KindSource, verdict.KindFailed, verdict.KindPaused}
	halted := slices.ContainsFunc(troubles, func(t problem.Problem) bool {
		return t.Mirror == m.Name && t.Blocks && slices.Contains(halting, t.Kind)
	})
	for i := range checks {
		switch c := &checks[i]; {
		case c.Mirror != m.Name || !c.Ready:
			// The check is about another mirror, or doesn't say "yes".
		case halted && !c.Back:
			// The mirror has stopped copying some partitions, so the clients can't switch to the copy. This doesn't affect a switch that
			// returns clients to their original cluster (c.Back), which doesn't need this copy to be complete.
			resetCheck(c)
		case m.State == verdict.SourceGone || m.State == verdict.Unknown:
			// The source has stopped responding, or nothing is known about the mirror. So a "yes" is invalid in both directions.
			resetCheck(c)
		}
	}
}

// resetCheck replaces the result of an outdated check with "not known".
func resetCheck(c *switchover.Check) {
	c.Waits = switchover.WaitEstimate{}
	c.Ready = false
	c.Gates = []switchover.Gate{}
	c.PauseMillis = 0
	c.Verdict = "Ready to switch: not known until it is checked again"
}

// Routes returns the monitor's part of the admin API.
func (m *Monitor) Routes() admin.Routes {
	return admin.Routes{
		"GET /v1/verdict":     admin.Query(func(context.Context, url.Values) (*verdict.Result, error) { return m.Verdict(), nil }),
		"GET " + PathOverview: admin.Polled(m.Overview),
		"GET /v1/tables":      admin.Polled(m.Tables),
	}
}
