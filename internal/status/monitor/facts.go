package monitor

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/detach/clientnote"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/members/seatnote"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/repair/latenote"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/waves/wavenote"
)

// facts gathers what the verdict rests on, and adds the reports to l. mu is held.
func (m *Monitor) facts(l *look, mirrors Mirrors) *verdict.Facts {
	f := &verdict.Facts{
		Now:         l.now,
		LedgerRead:  m.o.View.FreshAt(),
		LedgerFresh: m.o.View.Fresh(),
		LedgerGone:  m.o.View.Gone(),
		Swapped:     m.o.Swapped,
	}
	m.opened.CompareAndSwap(false, f.LedgerFresh)
	f.Young = m.young(l.now)
	f.Opening = !m.opened.Load()
	m.sumUp(l)
	f.Reports = append(slices.Clone(l.others), l.own)
	if !l.brief {
		m.counted = verdict.Facts{LedgerFresh: f.LedgerFresh, Reports: f.Reports}
		m.count(&m.counted, l, mirrors)
	}
	f.Mirrors = m.counted.Mirrors
	f.Clients = m.counted.Clients
	f.Findings = slices.Clone(m.counted.Findings)
	l.censuses = f.Mirrors
	for _, i := range l.instances {
		if !l.now.Before(i.Lease) && i.ID != m.o.ID {
			f.Findings.Add("instance", i.ID, verdict.Trouble{
				Kind: verdict.KindInstanceGone, Title: "gone",
				Cause: "it has sent no heartbeat, and counts as gone since " +
					i.Lease.UTC().Format(time.RFC3339) + ": it was killed, or can't reach the destination",
				Remedy: "Start it again, or forget it if it is gone for good.", Command: problem.Run("forget", i.ID),
			})
		}
	}
	warnings, _ := m.o.Control.Warnings(control.Selection{}) // the empty selection is valid
	for _, w := range warnings {
		if w.Mirror == "" { // the others are in their owners' reports
			f.Findings.Add("", "", verdict.Trouble{Kind: w.Kind, Title: strings.ReplaceAll(w.Kind, "_", " "), Cause: w.Text})
		}
	}
	return f
}

// Coverage compares a mirror's partitions with the newest list of the source's topics that any instance has.
func (m *Monitor) Coverage(mirror string) verdict.Coverage {
	l := m.look()
	return verdict.CoverageOf(append(l.others, l.own), mirror, l.now)
}

// silent reports whether the ledger's cluster has ceased to answer. Only the headline rests on that.
func (m *Monitor) silent(now time.Time) bool {
	return now.Sub(m.o.View.FreshAt()) >= verdict.SilentAfter
}

func (m *Monitor) sumUp(l *look) {
	m.reports = m.reports.next(m.o.View, l.now)
	for n, r := range m.reports {
		if n.ID != m.o.ID {
			l.others = append(l.others, r)
		} else if m.former == nil {
			m.former = r
		}
	}
	earlier := slices.DeleteFunc(append(slices.Clone(l.others), m.own, m.former), func(r *verdict.Report) bool { return r == nil })
	l.own = &verdict.Report{Instance: m.o.ID, At: l.now, Shares: map[string]verdict.Share{}, Findings: m.o.Own()}
	for i := range l.samples {
		share := l.samples[i].Sum(m.o.ID, earlier, l.now)
		l.own.Shares[l.samples[i].Mirror] = share
		if share.Mirrored > 0 {
			m.own = l.own
		}
	}
}

// count takes the census of each mirror that is configured here or has partitions.
func (m *Monitor) count(f *verdict.Facts, l *look, mirrors Mirrors) {
	view := m.o.View
	by := map[string]*verdict.Census{}
	declared := m.o.Control.Declared()
	for _, d := range declared {
		if !wavenote.Deleted(view, d.Name) {
			by[d.Name] = m.newCensus(d.Name, declared)
		}
	}
	topic := ""
	unselected := false
	orphans := m.deletedTopics(by)
	shown := map[string]string{}
	for _, p := range l.entries {
		r := p.Record
		if ledger.IsDrillTopic(p.Topic) {
			continue
		}
		if p.Lost() != nil {
			f.Findings.Add("partition", partkey.Of(p.Topic, p.Partition).String(), verdict.Trouble{
				Kind:    verdict.KindLedger,
				Blocks:  true,
				Title:   "lost with the ledger",
				Cause:   "the ledger was deleted, and only it knew their offsets, so clients are refused",
				Remedy:  "Keep the topics, which may hold the only copy. Import an export of the ledger if there is one. Otherwise rebuild it.",
				Command: problem.Run("ledger rebuild"),
			})
			continue
		}
		if r == nil {
			f.Findings.Add("partition", partkey.Of(p.Topic, p.Partition).String(), verdict.Trouble{
				Kind:    verdict.KindFailed,
				Blocks:  true,
				Title:   "with an unreadable ledger entry",
				Cause:   fmt.Sprint(p.Err),
				Remedy:  `See "The ledger topic is lost or unreadable" in docs/troubleshooting.md.`,
				Command: problem.Run("describe --topic", p.Topic),
			})
			continue
		}
		if by[r.Mirror] == nil && shown[r.Mirror] == "" {
			shown[r.Mirror] = wavenote.Shown(view, r.Mirror)
		}
		mirror := cmp.Or(shown[r.Mirror], r.Mirror)
		if by[mirror] == nil {
			by[mirror] = m.newCensus(mirror, declared)
		}
		c := by[mirror]
		e := verdict.Entry{Partition: p, Held: view.WritesBlocked(p), WaitingFor: m.o.Control.WaitingFor(p, l.instances)}
		e.Kept = e.Held && view.Role(p).AwaitsFailback()
		e.Restarts = e.Held && view.Role(p).Restarts()
		if verdict.Measured(p) && p.Topic != topic {
			topic = p.Topic
			unselected = mirrors != nil && mirrors.Unselected(r)
			if unselected {
				c.Findings.Add("topic", topic, verdict.Trouble{
					Kind:    verdict.KindConfig,
					Title:   "no longer selected",
					Cause:   "topics.include or topics.exclude leaves it out, so it is neither mirrored nor writable",
					Remedy:  "The verdict doesn't cover it. Select it again, or fail it over.",
					Command: problem.Run("failover --topic", topic),
				})
			}
		}
		d := view.Detachment(p.Topic)
		e.Unselected = unselected && verdict.Measured(p)
		e.Detach = d.Step
		e.Levelling = d.KeepsOffsets() && d.Unfinished()
		e.Fill = view.Fill(p.Topic, p.Partition)
		if d.KeepsOffsets() && f.Clients == nil {
			f.Clients = new(clientnote.All(view, l.now))
		}
		if n := latenote.CountOf(view, r); n != nil {
			e.Late = n.Offsets
		}
		e.Orphaned = orphans[p.Topic]
		if at, underWay := placeOf(p, e.Fill); underWay {
			name := partkey.Of(p.Topic, p.Partition).String()
			e.Still = m.underWay.see(name, at, l.now)
			l.still[name] = e.Still
		}
		c.Count(e)
		m.countUnwritable(c, e, declared, l.now)
	}
	m.dropEmptyWaves(f, l, by)
	for _, name := range slices.Sorted(maps.Keys(by)) {
		if m.fills[name] == nil {
			m.fills[name] = &verdict.FillWatch{}
		}
		if groups, _ := seatnote.SkippingNote.Shared(view, name); groups != nil && !view.ClientLocation(name).OnThisCluster { // the next check replaces an unreadable one
			by[name].CountUncommitted(*groups)
		}
		m.fills[name].Time(by[name], l.now)
		by[name].Settling = m.first.see(name, place{first: by[name].First}, l.now) < verdict.StillAfter
		f.Mirrors = append(f.Mirrors, by[name])
		if by[name].Empty() && f.LedgerFresh {
			by[name].Bare = m.bare.see(name, place{}, l.now)
		}
	}
	m.underWay.sweep(l.now)
	m.bare.sweep(l.now)
	m.first.sweep(l.now)
	m.unopened.sweep(l.now)
}

// dropEmptyWaves leaves out the waves that only read, and a mirror whose waves have all its topics. They have nothing to lose.
// by holds the counted partitions of each mirror and wave that the verdict will cover. The Whole of a wave is the mirror that it is part
// of, and that of a mirror is its own name.
func (m *Monitor) dropEmptyWaves(f *verdict.Facts, l *look, by map[string]*verdict.Census) {
	declared := m.o.Control.Declared()
	filled := map[string]bool{} // the mirrors that have partitions, themselves or in one of their waves
	for _, d := range declared {
		filled[d.Whole] = filled[d.Whole] || (by[d.Name] != nil && !by[d.Name].Empty())
	}
	for _, d := range declared {
		if verdict.CoverageOf(f.Reports, d.Name, l.now).Uncopied > 0 {
			continue // the source has its first topic
		}
		switch c := by[d.Name]; {
		case c == nil || !c.Empty():
			// The mirror or wave is not in the verdict anyway, or it has partitions and so must stay.
		case d.Whole == "":
			// Nothing says to which mirror it belongs, so it stays.
		case d.Whole == d.Name && !filled[d.Whole]:
			// It is a mirror without any partition, even in its waves. The verdict has to say that nothing is mirrored.
		case m.pair.hasTopics(d.Name):
			// The other cluster's ledger has topics of it, so it does write. It stays, because this cluster may have yet to copy them.
		default:
			delete(by, d.Name)
			for _, t := range m.o.Clients(d.Name) { // a failover moves their clients too
				f.Findings.Add("", "", t)
			}
		}
	}
}

func (m *Monitor) newCensus(name string, declared []control.Mirror) *verdict.Census {
	c := &verdict.Census{
		Name:    name,
		Paired:  m.pair != nil,
		Deleted: wavenote.Deleted(m.o.View, name),
		WaveOf:  control.WaveOf(m.o.View, declared, name),
	}
	c.Retired = len(declared) == 0 && m.o.View.ClientLocation(name).OnThisCluster
	for _, member := range m.o.View.SwitchAcks(name) {
		// Each member is an instance's entry for the mirror's switch. With c.Front, the verdict advises a switch in place of a failover.
		// That helps only until the clients are here, on the destination.
		c.Front = c.Front || (member.Front && !m.o.View.ClientLocation(name).OnThisCluster)
	}
	differing := m.o.Control.Differing()[name]
	for _, id := range slices.Sorted(maps.Keys(differing)) {
		c.Findings.Add("instance", id, verdict.Trouble{
			Kind:    verdict.KindConfig,
			Title:   "configured differently",
			Cause:   "these keys differ from this instance's: " + strings.Join(differing[id], ", "),
			Remedy:  "Give all instances the same mirrors.",
			Command: problem.Run("list"),
		})
	}
	for _, t := range m.o.Clients(name) {
		c.Findings.Add("", "", t)
	}
	if d := m.o.View.LastDrill(name); d != nil && !d.Passed {
		c.Findings.Add("", "", verdict.Trouble{
			Kind: verdict.KindDrill, Title: "last drill failed", Cause: d.Text,
			Remedy: "A real failover may fail in the same way. Mend the cause and rehearse again.", Command: c.Run("drill"),
		})
	}
	return c
}
