package monitor

import (
	"context"
	"net/url"
	"slices"

	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/control/admin"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/switchover/sites"
)

// PathOverview answers a GET with the [Overview].
const PathOverview = "/v1/overview"

// Overview is the verdict with everything else that the first screen shows.
type Overview struct {
	Verdict     *verdict.Result       `json:"verdict"`
	Instance    string                `json:"instance"` // the one that answers
	Destination string                `json:"destination"`
	Sources     map[string]string     `json:"sources"` // bootstrap addresses by mirror
	History     map[string][]Point    `json:"history"` // by mirror
	Switches    []switchover.Check    `json:"switches"`
	Drills      []*ledger.DrillResult `json:"drills"`
	Events      []Event               `json:"events"` // newest first
	Instances   []control.Instance    `json:"instances"`
	Clusters    *switchover.Sites     `json:"clusters,omitempty"` // only at two sites
	Way         sites.Direction       `json:"way,omitzero"`       // only with a read_only cluster, from which the copy always runs
	// Verbs holds, by mirror, those of pause, resume, stop and start that would be accepted and get somewhere.
	Verbs map[string][]control.Verb `json:"verbs"`
	Waves []Wave                    `json:"waves,omitempty"` // absent unless a mirror has some
}

// Overview returns the overview.
func (m *Monitor) Overview() *Overview {
	o := &Overview{
		Verdict: m.Verdict(), Instance: m.o.ID, Destination: m.o.Destination, Sources: map[string]string{}, History: map[string][]Point{},
		Switches: append([]switchover.Check{}, m.o.Checks()...), Drills: []*ledger.DrillResult{}, Instances: m.o.Control.Instances(),
	}
	o.Events, _ = m.events()
	for _, d := range m.o.Control.Declared() {
		o.Sources[d.Name] = d.Source
	}
	o.Verbs = map[string][]control.Verb{}
	if m.pair != nil {
		m.pair.stand(o)
	} else {
		o.Way = m.o.Way()
	}
	for _, x := range o.Verdict.Mirrors {
		of := m
		if s := o.Clusters; s != nil && len(s.WavesElsewhere) > 0 && s.ClusterOf(x.Name) != m.o.Way().From {
			of = m.pair.Other
		}
		withdraw(o.Switches, &x, o.Verdict.Troubles)
		o.Verbs[x.Name] = of.o.Control.Offers(x.Name)
		o.History[x.Name] = of.historyOf(x.Name)
		if d := of.o.View.LastDrill(x.Name); d != nil {
			o.Drills = append(o.Drills, d)
		}
	}
	o.withdrawBeforeFailback()
	if m.o.Way() != (sites.Direction{}) {
		m.name(o)
	}
	m.addWaves(o)
	o.setChecksAside()
	for i, t := range o.Verdict.Troubles {
		// A verdict is under way if all that blocks a failover ends by itself, and it then tells the operator to wait. A remedy for a
		// blocking trouble would contradict that, unless it speeds up a copy that lags or a fill.
		aboutSpeed := t.Kind == verdict.KindBehind || t.Kind == verdict.KindFill
		if t.Blocks && o.Verdict.UnderWay() && !aboutSpeed {
			o.Verdict.Troubles[i].Remedy = ""
			o.Verdict.Troubles[i].Command = nil
		}
	}
	return o
}

// name puts the rest of an overview in the clusters' names.
func (m *Monitor) name(o *Overview) {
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
	o.Events = worded(o.Events, m.o.Way())
	if m.pair != nil {
		o.Events = m.pair.events(o.Events)
	}
	w := m.o.Way().Wording()
	for i, d := range o.Drills {
		o.Drills[i] = new(*d)
		o.Drills[i].Text = w.Text(d.Text)
	}
}

func worded(events []Event, way sites.Direction) []Event {
	for i := range events {
		events[i].Text = way.Wording().Text(events[i].Text)
	}
	return events
}

// setChecksAside keeps the checks of a planned switch from contradicting the headline. At a start they take an unread cluster
// for a lost one, and in a disaster their "no" would pass for the answer about a failover.
func (o *Overview) setChecksAside() {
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

// withdraw takes back a "Ready to switch: yes" that was stored before one of the mirror's clusters fell silent, or before some of its
// partitions ceased to be mirrored. The overview would otherwise show it beside troubles that contradict it.
func withdraw(checks []switchover.Check, m *verdict.Mirror, troubles []verdict.Trouble) {
	halting := []string{verdict.KindDestination, verdict.KindSource, verdict.KindFailed, verdict.KindPaused}
	halted := slices.ContainsFunc(troubles, func(t verdict.Trouble) bool {
		return t.Mirror == m.Name && t.Blocks && slices.Contains(halting, t.Kind)
	})
	for i := range checks {
		switch c := &checks[i]; {
		case c.Mirror != m.Name || !c.Ready:
			// The check is no "yes" about this mirror.
		case halted && !c.Back:
			// Some partitions are no longer copied. A switch to the destination needs a complete copy, unlike one back to the source.
			forget(c)
		case m.State == verdict.SourceGone || m.State == verdict.Unknown:
			// The source has fallen silent, or nothing is known about the mirror, so a "yes" holds for neither direction.
			forget(c)
		}
	}
}

// forget replaces a check that is out of date.
func forget(c *switchover.Check) {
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
