package monitor

import (
	"slices"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/needs"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/sites"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/timing"
	"github.com/lockstep-kafka/lockstep/internal/verdict"
)

// At two sites, the verdict is that of the half whose cluster has no clients. This file adds what only both halves
// together know, and puts it in the clusters' names.

// Pair tells a monitor that it belongs to one half of an installation at two sites.
type Pair struct {
	Way   func() sites.Way
	Other *Monitor
	Sites func() switchover.Sites // must not block
	// ZeroLoss describes the protection of the other half's clients, or returns nil. It must not block.
	ZeroLoss func() (*verdict.ZeroLoss, []verdict.Trouble)
}

// These are the kinds of troubles that only such an installation has.
const (
	KindDisputed = "disputed"
	KindSite     = "site"
	KindFront    = "front"
)

// Join must be called before the monitor is used.
func (m *Monitor) Join(p Pair) { m.pair = &p }

// own returns the standing of the half's own cluster.
func (p *Pair) own(s switchover.Sites) switchover.Site {
	if s.Clusters[0].Name == p.Way().To {
		return s.Clusters[0]
	}
	return s.Clusters[1]
}

// verdict returns that of m, and of both halves while both clusters have clients.
func (p *Pair) verdict(m *Monitor) *verdict.Result {
	s := p.Sites()
	res := p.amend(m, s)
	if len(s.Apart) == 0 {
		return res
	}
	res.Join(p.Other.pair.amend(p.Other, s))
	for i, c := range s.Clusters {
		if other := s.Clusters[1-i].Name; c.Emptied && c.Name == s.InUse { // whichever wave comes first, this is the cause
			res.State, res.Text = verdict.NotNow, "Cluster "+c.Name+" has come back without its ledger, so the fronts are shut for its waves"
			res.Advice, res.Command = "If it has lost its topics too, bring their clients to "+other+":", problem.Run("switch --to", other, "--lost")
		}
	}
	return res
}

// hasTopics reports whether the other half's ledger has topics of a mirror or a wave, which this half may have yet to follow. p may be nil.
func (p *Pair) hasTopics(mirror string) (has bool) {
	if p != nil {
		p.Other.o.View.Each(func(x *ledger.Partition) { has = has || x.Record != nil && x.Record.Mirror == mirror })
	}
	return has
}

// follows reports whether the other half's cluster has clients.
func (p *Pair) follows(s switchover.Sites) bool { return s.InUse == p.Way().From || len(s.Apart) > 0 }

// look leaves out the waves whose topics the other half copies.
func (p *Pair) look(m *Monitor, s switchover.Sites) *look {
	l := m.look()
	if len(s.Apart) > 0 {
		l.Only(func(mirror string) bool { return s.On(mirror) == p.Way().From })
	}
	return l
}

// amend adds to the half's own verdict.
func (p *Pair) amend(m *Monitor, s switchover.Sites) *verdict.Result {
	l := p.look(m, s)
	res, before := l.Result, l.State
	if !l.current() && p.follows(s) && p.Other.pair.own(s).Readable {
		res.State, res.Text = verdict.NotNow, "Not ready to fail over: "+res.Troubles[0].Title+"; the clients are on "+p.Way().From+", and nothing is copied"
		if len(s.Apart) > 0 {
			res.Text = "Not ready to fail over: " + res.Troubles[0].Title + "; it has the clients of some waves, and nothing is copied"
			res.Advice, res.Command = "If it is down for those too, bring them to "+p.Way().From+":", problem.Run("switch --to", p.Way().From, "--lost")
		}
	}
	found := slices.Concat(p.disagreements(s), p.absences(m, l, s))
	if p.follows(s) {
		found = append(found, p.othersTroubles(s)...)
		z, troubles := p.ZeroLoss()
		res.ZeroLoss, found = z, append(found, troubles...)
	}
	res.Troubles = slices.Insert(res.Troubles, 0, found...) // an empty list must not become null
	slices.SortStableFunc(res.Troubles, func(a, b verdict.Trouble) int {
		return map[bool]int{true: 0, false: 1}[a.Blocks] - map[bool]int{true: 0, false: 1}[b.Blocks]
	})
	v := &res.Verdict
	switch i := slices.IndexFunc(found, func(t verdict.Trouble) bool { return t.Blocks }); {
	case s.Disputed:
		v.State, v.Text, v.Advice, v.Command = verdict.NotNow, "Both clusters take writes, and no client moves until you choose one", "", nil
	case l.current() && p.own(s).Unfenced && v.State != verdict.SourceGone:
		v.State, v.Text = verdict.NotNow, "Not ready to fail over: "+p.Way().To+" follows "+p.Way().From+" only after a failback"
		if i >= 0 && found[i].Kind == KindDisputed {
			v.Text = "Both clusters have taken writes: " + p.Way().To + " has records that " + p.Way().From + " lacks, and follows it only after a failback"
		}
		v.Advice, v.Command = "This cuts what only "+p.Way().To+" has, which can be exported afterwards:", problem.Run("failback --all")
	case i >= 0 && v.State == verdict.Ready:
		v.State, v.Text, v.Advice, v.Command = verdict.NotNow, "Not ready to fail over: "+found[i].Title, "", nil
	case len(found) > 0 && len(found) == len(res.Troubles) && v.State == verdict.Ready:
		v.Text += "; see " + plural.Of(len(found), "warning")
	}
	if planned := v.Command.Ours() && v.Command[1] == "switch" && !slices.Contains(v.Command, "--source-lost"); planned && p.Other.pair.own(s).Emptied {
		v.Command = v.Command.With("--source-lost") // a planned switch needs both ledgers
	}
	w := p.Way().Wording()
	word := func(v *verdict.Verdict) {
		if v.Text, v.Advice = w.Text(v.Text), w.Text(v.Advice); v.Command != nil {
			v.Command = w.Command(v.Command)
		}
	}
	word(v)
	if res.ZeroLoss != nil {
		res.ZeroLoss.Text = w.Text(res.ZeroLoss.Text)
	}
	for i := range res.Troubles {
		res.Troubles[i] = w.Problem(res.Troubles[i])
	}
	for i := range res.Mirrors {
		own := &res.Mirrors[i].Verdict
		if word(own); p.Way().Whole == "" || v.State != before { // what only both halves know holds for every wave
			own.State, own.Text, own.Advice, own.Command = v.State, v.Text, v.Advice, v.Command
		}
	}
	return res
}

func (p *Pair) disagreements(s switchover.Sites) (found []verdict.Trouble) {
	if s.Disputed {
		var claims []string
		for _, c := range s.Clusters {
			if !c.Claimed.IsZero() {
				claims = append(claims, c.Name+" at "+c.Claimed.UTC().Format(time.RFC3339))
			}
		}
		return []verdict.Trouble{{
			Kind: KindDisputed, Blocks: true, Title: "both clusters take writes",
			Cause: strings.TrimSuffix("each was put in use without the other's knowledge: "+strings.Join(claims, ", and "), ": "),
			Remedy: "Choose the cluster that is to keep the clients: " + problem.Hint("switch --to", s.Clusters[0].Name, "--lost") + " or " +
				problem.Hint("switch --to", s.Clusters[1].Name, "--lost") + ". What only the other has can be exported afterwards.",
		}}
	}
	for _, c := range s.Clusters {
		if len(c.Silent) > 0 {
			found = append(found, verdict.Trouble{
				Kind: KindFront, Title: plural.Of(len(c.Silent), "instance") + " without word of the failover to " + c.Name, Count: len(c.Silent), Where: c.Silent[:min(len(c.Silent), 3)],
				Cause:  "an instance that is only cut off still passes its clients' writes to the other cluster, so both may take writes",
				Remedy: "Take it out of the clients' address until the link is back. It then follows by itself.",
			})
		}
	}
	return found
}

func (p *Pair) absences(m *Monitor, l *look, s switchover.Sites) (found []verdict.Trouble) {
	owns := func(i *ledger.Instance) bool {
		site, _ := i.Site()
		return (site == "" || site == p.Way().To) && l.now.Before(i.Lease)
	}
	if l.current() && !slices.ContainsFunc(l.instances, owns) {
		found = append(found, verdict.Trouble{
			Kind: KindSite, Blocks: true, Title: "no instance runs at the site of " + p.Way().To,
			Cause:  "only the instances next to a cluster write its copy, so mirroring stands still",
			Remedy: "Start one there, with LOCKSTEP_SITE=" + p.Way().To + ".",
		})
	}
	if p.Other.pair.own(s).Emptied && p.follows(s) {
		found = append(found, verdict.Trouble{
			Kind: KindFront, Blocks: true, Title: "cluster " + p.Way().From + " has come back without its ledger",
			Cause: "it may have lost its topics too, so the fronts show it to no client",
			Remedy: "If it has its topics, import its ledger with " + problem.Hint("ledger import --input", "ledger."+p.Way().From+".json", "--cluster", p.Way().From) +
				". If it is empty, move the clients to the copy.",
			Command: problem.Run("switch --to", p.Way().To, "--lost"),
		})
	} else if s.Shut != "" && !s.Disputed && (!p.own(s).Emptied || s.InUse != p.Way().To) { // no advice may send clients to an empty cluster
		found = append(found, verdict.Trouble{
			Kind: KindFront, Blocks: true, Title: "the front of instance " + m.o.ID + " is shut", Cause: s.Shut,
			Remedy:  "Mend the link to the other site. If you know that the clients belong on " + s.InUse + ", and the other cluster is lost, say so.",
			Command: problem.Run("switch --to", s.InUse, "--lost"),
		})
	}
	return found
}

// othersTroubles returns what is wrong with the cluster that has the clients. That its mirror stands still is not.
func (p *Pair) othersTroubles(s switchover.Sites) (found []verdict.Trouble) {
	l := p.Other.look()
	if !l.current() && !p.Other.o.View.Gone() {
		return nil // this half says that its source is unreachable
	}
	w := p.Other.pair.Way().Wording()
	for _, t := range l.Troubles {
		if !slices.Contains([]string{verdict.KindLedger, verdict.KindLedgerConfig, verdict.KindFailed, verdict.KindLate, verdict.KindDetach, verdict.KindUnwritable, needs.KindRefused}, t.Kind) {
			continue
		}
		if t = w.Problem(t); t.Command.Ours() && !slices.Contains(t.Command, "--cluster") && t.Kind != verdict.KindLate && t.Kind != verdict.KindDetach && t.Kind != needs.KindRefused {
			t.Command = t.Command.With("--cluster", p.Way().From)
		}
		if t.Kind == verdict.KindLate && p.own(s).Unfenced {
			t.Kind, t.Blocks, t.Command = KindDisputed, true, problem.Run("failback --all")
			t.Remedy = "A failback cuts these records, and lets " + p.Way().To + " follow. `lockstep diverged export --all --output cut.jsonl` then saves them."
		}
		found = append(found, t)
	}
	return found
}

// events adds the other half's events, because those that led up to the latest switch are there.
func (p *Pair) events(own []Event) []Event {
	worded := func(events []Event, way sites.Way) []Event {
		for i := range events {
			events[i].Text = way.Wording().Text(events[i].Text)
		}
		return events
	}
	own = worded(own, p.Way())
	others, _ := p.Other.events()
	all := append(own, slices.DeleteFunc(worded(others, p.Other.pair.Way()), func(e Event) bool { // both note instances and switches
		return slices.ContainsFunc(own, func(o Event) bool { return o.Text == e.Text && o.At.Sub(e.At).Abs() < timing.ReportLife })
	})...)
	slices.SortStableFunc(all, func(a, b Event) int { return b.At.Compare(a.At) })
	return all[:min(len(all), maxEvents)]
}

// stand adds the standing to an overview, and the checks of the waves that would switch in the other direction.
func (p *Pair) stand(o *Overview) {
	s := p.Sites()
	if o.Clusters = &s; len(s.Apart) > 0 {
		o.Switches = slices.DeleteFunc(append(o.Switches, p.Other.o.Checks()...), func(c switchover.Check) bool { return s.On(c.Mirror) != c.From })
	}
}

// name puts the rest of an overview in the clusters' names.
func (p *Pair) name(o *Overview) {
	w := p.Way().Wording()
	for i := range o.Switches {
		c := &o.Switches[i]
		w := c.Wording()
		c.Verdict, c.Gates = w.Text(c.Verdict), slices.Clone(c.Gates)
		for j := range c.Gates {
			c.Gates[j].Text, c.Gates[j].Remedy = w.Text(c.Gates[j].Text), w.Text(c.Gates[j].Remedy)
		}
	}
	o.Events = p.events(o.Events)
	for i, d := range o.Drills {
		o.Drills[i] = new(*d)
		o.Drills[i].Text = w.Text(d.Text)
	}
}
