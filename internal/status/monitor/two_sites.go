package monitor

import (
	"slices"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/switchover/sites"
)

// At two sites, an instance has a half for each cluster, with that cluster's ledger and the mirrors into it. The verdict is that of the
// half whose cluster has no clients. This file adds what only both halves together know, and puts it in the clusters' names.

// Pair tells a monitor that it belongs to one half of an installation at two sites.
type Pair struct {
	Other *Monitor
	Sites func() switchover.Sites // must not block
	// Migration says that the clients are meant to leave Lockstep in the end, on the second cluster.
	Migration bool
	// ZeroLoss describes the protection of the other half's clients, or returns nil. It must not block.
	ZeroLoss func() (*verdict.ZeroLoss, []verdict.Trouble)

	way func() sites.Direction // the monitor's
}

// Join must be called before the monitor is used.
func (m *Monitor) Join(p Pair) {
	p.way = m.o.Way
	m.pair = &p
}

// own returns the standing of the half's own cluster.
func (p *Pair) own(s switchover.Sites) switchover.Site {
	if s.Clusters[0].Name == p.way().To {
		return s.Clusters[0]
	}
	return s.Clusters[1]
}

// verdict returns that of m, and of both halves while both clusters have clients.
func (p *Pair) verdict(m *Monitor) *verdict.Result {
	s := p.Sites()
	res := p.amend(m, s)
	if len(s.WavesElsewhere) == 0 {
		return res
	}
	res.Join(p.Other.pair.amend(p.Other, s))
	for i, c := range s.Clusters {
		if c.LedgerReplaced && c.Name == s.InUse {
			res.Emptied(c.Name, s.Clusters[1-i].Name)
		}
	}
	return res
}

// hasTopics reports whether the other half's ledger has topics of a mirror or a wave, which this half may have yet to follow. p may be nil.
func (p *Pair) hasTopics(mirror string) (has bool) {
	if p != nil {
		p.Other.o.View.Each(func(x *ledger.Partition) {
			has = has || (x.Record != nil && x.Record.Mirror == mirror) // Without a readable entry, the partition's mirror is unknown.
		})
	}
	return has
}

// follows reports whether the other half's cluster has clients.
func (p *Pair) follows(s switchover.Sites) bool {
	return s.InUse == p.way().From || len(s.WavesElsewhere) > 0
}

// look leaves out the waves whose topics the other half copies.
func (p *Pair) look(m *Monitor, s switchover.Sites) *look {
	l := m.look()
	if len(s.WavesElsewhere) > 0 {
		l.Only(func(mirror string) bool { return s.ClusterOf(mirror) == p.way().From })
	}
	return l
}

// amend adds to the half's own verdict.
func (p *Pair) amend(m *Monitor, s switchover.Sites) *verdict.Result {
	own := p.own(s)
	other := p.Other.pair.own(s)
	m.opened.CompareAndSwap(false, other.ForcedInUseAt.After(m.born))
	l := p.look(m, s)
	res := l.Result
	all := p.follows(s) && len(s.WavesElsewhere) == 0 // The other cluster has the clients of all waves.
	// A switch with --lost has taken the clients from this half's cluster. Either this cluster's ledger knows that and waits for a
	// failback (Unfenced), or the other cluster's ledger says that it got them all in that way.
	failedOver := own.Unfenced || (all && other.FailedOver)
	at := &verdict.Sites{
		From:         other.Name,
		To:           own.Name,
		Follows:      p.follows(s),
		Apart:        len(s.WavesElsewhere) > 0,
		Disputed:     s.Disputed,
		Migration:    p.Migration,
		Moved:        all && m.o.First,
		FailedOver:   failedOver,
		Read:         l.current(),
		Unfenced:     own.Unfenced,
		FromReadable: other.Readable,
		FromEmptied:  other.LedgerReplaced,
		FromSilent:   p.Other.silent(l.now),
		Troubles:     p.disagreements(s),
	}
	for _, x := range res.Mirrors {
		at.Lately = at.Lately || l.now.Sub(p.Other.o.View.Switch(x.Name).At) < verdict.StillAfter
	}
	p.absences(m, l, s, at)
	if at.Follows {
		z, troubles := p.ZeroLoss()
		res.ZeroLoss = z
		at.Troubles = slices.Concat(at.Troubles, p.othersTroubles(m, s), troubles)
	}
	// The clients have failed over, and only the ledger of the cluster that they have left can't be read.
	lostClusterAway := at.FailedOver && !at.Read && other.Readable
	if lostClusterAway && !m.o.View.Gone() && res.Situation != verdict.IsStarting {
		// The first trouble says that this ledger can't be read, and the failover explains that better. It doesn't if the ledger was
		// deleted (Gone), or if this instance is only starting.
		t := &res.Troubles[0]
		t.Cause = "it was given up as lost, so " + other.Name + " has the only copy of new records"
		t.Remedy = "Start its brokers and the instances at its site. If they are running, test the way there."
	}
	res.Place(at)
	res.Word(p.way().Wording())
	return res
}

func (p *Pair) disagreements(s switchover.Sites) (found []verdict.Trouble) {
	if s.Disputed {
		var claims []string
		for _, c := range s.Clusters {
			if !c.ForcedInUseAt.IsZero() {
				claims = append(claims, c.Name+" at "+c.ForcedInUseAt.UTC().Format(time.RFC3339))
			}
		}
		t := verdict.Trouble{
			Kind: verdict.KindDisputed, Blocks: true, Title: "both clusters take writes",
			Cause: strings.TrimSuffix("each was put in use without the other's knowledge: "+strings.Join(claims, ", and "), ": "),
		}
		t.Advise("Choose the cluster that is to keep the clients: %s or %s. What only the other has can be exported afterwards.",
			problem.Run("switch --to", s.Clusters[0].Name, "--lost"), problem.Run("switch --to", s.Clusters[1].Name, "--lost"))
		return []verdict.Trouble{t}
	}
	for _, c := range s.Clusters {
		if len(c.Silent) > 0 {
			found = append(found, verdict.Trouble{
				Kind:   verdict.KindFront,
				Title:  plural.Of(len(c.Silent), "instance") + " without word of the failover to " + c.Name,
				Count:  len(c.Silent),
				Where:  c.Silent[:min(len(c.Silent), 3)],
				Cause:  "an instance that is only cut off still passes its clients' writes to the other cluster, so both may take writes",
				Remedy: "Take it out of the clients' address until the link is back. It then follows by itself.",
			})
		}
	}
	return found
}

func (p *Pair) absences(m *Monitor, l *look, s switchover.Sites, at *verdict.Sites) {
	owns := func(i *ledger.Instance) bool {
		site, _ := i.Site()
		return (site == "" || site == p.way().To) && l.now.Before(i.Lease)
	}
	switch listed := slices.Contains(liveIDs(l.instances, l.now), m.o.ID); {
	case !l.current() || slices.ContainsFunc(l.instances, owns):
	case !listed && m.young(l.now): // this may be the one
		at.Starting = append(at.Starting, verdict.Trouble{
			Kind:   verdict.KindSite,
			Blocks: true,
			Title:  "instance " + m.o.ID + " is not registered yet",
			Cause:  verdict.JustStarted,
		})
	default:
		at.Troubles = append(at.Troubles, verdict.Trouble{
			Kind: verdict.KindSite, Blocks: true, Title: "no instance runs at the site of " + p.way().To,
			Cause:  "only the instances next to a cluster write its copy, so mirroring stands still",
			Remedy: "Start one there, with LOCKSTEP_SITE=" + p.way().To + ".",
		})
	}
	if p.Other.pair.own(s).LedgerReplaced && p.follows(s) {
		t := verdict.Trouble{
			Kind: verdict.KindFront, Blocks: true, Title: "cluster " + p.way().From + " has come back without its ledger",
			Cause:   "it may have lost its topics too, so the fronts show it to no client",
			Command: problem.Run("switch --to", p.way().To, "--lost"),
		}
		t.Advise("If it has its topics, import its ledger with %s. If it is empty, move the clients to the copy.",
			problem.Run("ledger import --input", "ledger."+p.way().From+".json", "--cluster", p.way().From))
		at.Troubles = append(at.Troubles, t)
	} else if p.shutFrontNeedsAdvice(s) {
		t := verdict.Trouble{Kind: verdict.KindFront, Blocks: true, Title: "the front of instance " + m.o.ID + " is shut", Cause: s.Shut}
		if m.young(l.now) && s.Shut != string(sites.Unreadable) && l.State != verdict.SourceGone {
			t.Title = "the front of instance " + m.o.ID + " is not open yet"
			t.Cause = verdict.JustStarted + ", and reads the ledgers of both clusters first"
			at.Starting = append(at.Starting, t)
			return
		}
		t.Remedy, t.Command = toOpen(s)
		at.Troubles = append(at.Troubles, t)
	}
}

// shutFrontNeedsAdvice reports whether this instance's front is shut, so that it passes clients to neither cluster, and this half is to
// say how to open it.
func (p *Pair) shutFrontNeedsAdvice(s switchover.Sites) bool {
	switch {
	case s.Shut == "":
		// The front is open, because Shut would say why it is not.
		return false
	case s.Disputed:
		// Each cluster was put in use without the other's knowledge. Only an operator's choice helps, which another trouble asks for.
		return false
	case p.own(s).LedgerReplaced && s.InUse == p.way().To:
		// This half's cluster is in use, but has come back without its ledger. It may be empty, so no advice may send clients there.
		return false
	}
	return true
}

// toOpen says what opens a shut front. Declaring the other cluster lost helps only if the one with the clients answers.
func toOpen(s switchover.Sites) (string, problem.Command) {
	used := s.Clusters[slices.IndexFunc(s.Clusters[:], func(c switchover.Site) bool { return c.Name == s.InUse })]
	switch {
	case s.Shut == string(sites.Unreadable):
		return "See which releases the instances run.", problem.Run("instances")
	case !used.Readable, s.Shut == string(sites.Unregistered):
		return "It opens when this instance can use the cluster with the clients. Test connections and rights.", problem.Run("check")
	}
	return "Mend the link to the other site. If you know that the clients belong on " +
			s.InUse + ", and the other cluster is lost, say so.",
		problem.Run("switch --to", s.InUse, "--lost")
}

// othersTroubles returns what is wrong with the cluster that has the clients.
func (p *Pair) othersTroubles(m *Monitor, s switchover.Sites) (found []verdict.Trouble) {
	l := p.Other.look()
	if !l.current() && !p.Other.o.View.Gone() {
		return nil // this half says that its source is unreachable
	}
	w := p.Other.o.Way().Wording()
	for _, t := range l.Troubles {
		if !verdict.OfClusterInUse(t) {
			continue
		}
		if t.Kind == verdict.KindLate && m.o.View.Fresh() && !p.hasLateRecords(m) {
			continue
		}
		t = w.Problem(t)
		// Without --cluster, most verbs act on the cluster that has no clients, but this trouble is about the cluster in use. The
		// commands for late records, for a detach and for refused clients don't need the flag, and only Lockstep's own (Ours) know it.
		needsNoCluster := t.Kind == verdict.KindLate || t.Kind == verdict.KindDetach || t.Kind == needs.KindRefused
		if t.Command.Ours() && !slices.Contains(t.Command, "--cluster") && !needsNoCluster {
			t.Command = t.Command.With("--cluster", p.way().From)
		}
		if t.Kind == verdict.KindLate && p.own(s).Unfenced {
			t.Kind = verdict.KindDisputed
			t.Blocks = true
			t.Command = problem.Run("failback --all")
			t.Cause = "they were not copied before the failover, or clients that were cut off with " + p.way().To + " wrote them afterwards"
			t.Advise("A failback cuts these records, and lets %s follow. %s then saves them.",
				p.way().To, problem.Run("diverged export --all --output cut.jsonl"))
		}
		found = append(found, t)
	}
	return found
}

// events adds the other half's events, because those that led up to the latest switch are there.
func (p *Pair) events(own []Event) []Event {
	others, _ := p.Other.events()
	all := append(own, slices.DeleteFunc(worded(others, p.Other.o.Way()), func(e Event) bool { // both note instances and switches
		return slices.ContainsFunc(own, e.repeats)
	})...)
	slices.SortStableFunc(all, func(a, b Event) int { return b.At.Compare(a.At) })
	return all[:min(len(all), maxEvents)]
}

// stand adds the standing to an overview, and the checks of the waves that would switch in the other direction.
func (p *Pair) stand(o *Overview) {
	s := p.Sites()
	o.Clusters = &s
	if len(s.WavesElsewhere) > 0 {
		o.Switches = slices.DeleteFunc(append(o.Switches, p.Other.o.Checks()...), func(c switchover.Check) bool {
			return s.ClusterOf(c.Mirror) != c.From
		})
	}
}
