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
	"github.com/lockstep-kafka/lockstep/internal/timing"
	"github.com/lockstep-kafka/lockstep/internal/waves/wavenote"
)

// gatherFacts gathers the input for the verdict, and adds the instances' reports to l. The caller must hold mu.
func (m *Monitor) gatherFacts(l *snapshot, mirrors Mirrors) *verdict.Facts {
	f := &verdict.Facts{
		Now:         l.now,
		LedgerRead:  m.o.View.FreshAt(),
		LedgerFresh: m.o.View.Fresh(),
		LedgerGone:  m.o.View.Gone(),
		Swapped:     m.o.Swapped,
	}
	m.ledgerOpened.CompareAndSwap(false, f.LedgerFresh)
	f.RecentlyStarted = m.recentlyStarted(l.now)
	f.Opening = !m.ledgerOpened.Load()
	m.collectReports(l)
	f.Reports = append(slices.Clone(l.others), l.own)
	f.Own = l.own.Findings
	if !l.partial {
		m.counted = verdict.Facts{LedgerFresh: f.LedgerFresh, Reports: f.Reports}
		m.countPartitions(&m.counted, l, mirrors)
	}
	f.Mirrors = m.counted.Mirrors
	f.Clients = m.counted.Clients
	f.Findings = slices.Clone(m.counted.Findings)
	l.ledgerCounts = f.Mirrors
	for _, i := range l.instances {
		if !l.now.Before(i.Lease) && i.ID != m.o.ID {
			f.Findings.Add("instance", i.ID, problem.Problem{
				Kind: verdict.KindInstanceGone, Title: "gone",
				Cause: "it has sent no heartbeat, and counts as gone since " +
					i.Lease.UTC().Format(time.RFC3339) + ": it was killed, or can't reach the destination",
				Remedy: goneRemedy(i), Command: problem.Run("forget", i.ID),
			})
		}
	}
	// Warnings about a mirror are not added here, because they arrive in the reports of the instances that run the mirror.
	for _, p := range m.o.Control.InstanceProblems() {
		f.Findings.Add("", "", p)
	}
	return f
}

// goneRemedy returns the advice about an instance whose lease has ended.
func goneRemedy(i *ledger.Instance) string {
	const remedy = "Start it again, or forget it if it is gone for good."
	if !i.EndsByItself() {
		return remedy
	}
	return fmt.Sprintf("%s Lockstep does that by itself once the instance has reached no cluster for %.0f s.",
		remedy, timing.ForgetAfter.Seconds())
}

// Coverage reports which of the source's topics a mirror selects but doesn't copy yet. It is based on the newest list of topics that any
// instance has got from the source.
func (m *Monitor) Coverage(mirror string) verdict.Coverage {
	l := m.takeSnapshot()
	return verdict.CoverageOf(append(l.others, l.own), mirror, l.now)
}

// ledgerSilent reports whether the ledger's cluster has stopped responding. The result affects only the verdict's headline.
func (m *Monitor) ledgerSilent(now time.Time) bool {
	return now.Sub(m.o.View.FreshAt()) >= verdict.SilentAfter
}

func (m *Monitor) collectReports(l *snapshot) {
	m.reports = m.reports.refreshed(m.o.View, l.now)
	for n, r := range m.reports {
		if n.ID != m.o.ID {
			l.others = append(l.others, r)
		} else if m.formerReport == nil {
			m.formerReport = r
		}
	}
	earlier := slices.DeleteFunc(append(slices.Clone(l.others), m.ownReport, m.formerReport),
		func(r *verdict.Report) bool { return r == nil })
	l.own = &verdict.Report{Instance: m.o.ID, At: l.now, Shares: map[string]verdict.Share{}, Findings: m.o.OwnFindings()}
	for i := range l.samples {
		share := l.samples[i].Sum(m.o.ID, earlier, l.now)
		l.own.Shares[l.samples[i].Mirror] = share
		if share.Mirrored > 0 {
			m.ownReport = l.own
		}
	}
}

// countPartitions sums up the ledger entries of each mirror. It covers the mirrors in this instance's configuration, and any other mirror
// that has partitions in the ledger.
func (m *Monitor) countPartitions(f *verdict.Facts, l *snapshot, mirrors Mirrors) {
	view := m.o.View
	byMirror := map[string]*verdict.LedgerCounts{}
	declared := m.o.Control.DeclaredMirrors()
	for _, d := range declared {
		if !wavenote.Deleted(view, d.Name) {
			byMirror[d.Name] = m.newLedgerCounts(d.Name, declared)
		}
	}
	topic := ""
	unselected := false
	orphans := m.addDeletedTopics(byMirror)
	shown := map[string]string{}
	for _, p := range l.entries {
		r := p.Record
		if ledger.IsDrillTopic(p.Topic) {
			continue
		}
		if p.Lost() != nil {
			f.Findings.Add("partition", partkey.Of(p.Topic, p.Partition).String(), problem.Problem{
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
			f.Findings.Add("partition", partkey.Of(p.Topic, p.Partition).String(), problem.Problem{
				Kind:    verdict.KindFailed,
				Blocks:  true,
				Title:   "with an unreadable ledger entry",
				Cause:   fmt.Sprint(p.Err),
				Remedy:  `See "The ledger topic is lost or unreadable" in docs/troubleshooting.md.`,
				Command: problem.Run("describe --topic", p.Topic),
			})
			continue
		}
		if byMirror[r.Mirror] == nil && shown[r.Mirror] == "" {
			shown[r.Mirror] = wavenote.DisplayName(view, r.Mirror)
		}
		mirror := cmp.Or(shown[r.Mirror], r.Mirror)
		if byMirror[mirror] == nil {
			byMirror[mirror] = m.newLedgerCounts(mirror, declared)
		}
		c := byMirror[mirror]
		e := verdict.PartitionFacts{Partition: p, WritesBlocked: view.WritesBlocked(p), WaitingFor: m.o.Control.WaitingFor(p, l.instances)}
		e.NeedsFailback = e.WritesBlocked && view.Role(p).AwaitsFailback()
		e.FailsBackSoon = e.WritesBlocked && view.Role(p).Restarts()
		if verdict.NeedsMeasuring(p) && p.Topic != topic {
			topic = p.Topic
			unselected = mirrors != nil && mirrors.Unselected(r)
			if unselected {
				c.Findings.Add("topic", topic, problem.Problem{
					Kind:    verdict.KindConfig,
					Title:   "no longer selected",
					Cause:   "topics.include or topics.exclude leaves it out, so it is neither mirrored nor writable",
					Remedy:  "The verdict doesn't cover it. Select it again, or fail it over.",
					Command: problem.Run("failover --topic", topic),
				})
			}
		}
		d := view.Detachment(p.Topic)
		e.Unselected = unselected && verdict.NeedsMeasuring(p)
		e.Detach = d.Step
		e.Levelling = d.KeepsOffsets() && d.Unfinished()
		e.Fill = view.Fill(p.Topic, p.Partition)
		if d.KeepsOffsets() && f.Clients == nil {
			f.Clients = new(clientnote.All(view, l.now))
		}
		if n := latenote.CountOf(view, r); n != nil {
			e.Diverged = n.Offsets
		}
		e.DeletedOnSource = orphans[p.Topic]
		if at, underWay := progressPointOf(p, e.Fill); underWay {
			name := partkey.Of(p.Topic, p.Partition).String()
			e.StalledFor = m.transitions.observe(name, at, l.now)
			l.stalledFor[name] = e.StalledFor
		}
		c.Count(e)
		m.countUnwritable(c, e, declared, l.now)
	}
	m.dropEmptyWaves(f, l, byMirror)
	for _, name := range slices.Sorted(maps.Keys(byMirror)) {
		if m.fills[name] == nil {
			m.fills[name] = &verdict.FillMeter{}
		}
		if groups, _ := seatnote.SkippingNote.Shared(view, name); groups != nil && !view.ClientLocation(name).OnThisCluster {
			// groups lists the running groups that consume a partition without a committed offset. The checks before a switch store this
			// list in the ledger. An unreadable list is skipped, because the next run of those checks overwrites it.
			byMirror[name].CountUncommitted(*groups)
		}
		m.fills[name].MeasurePace(byMirror[name], l.now)
		byMirror[name].Progressing = m.firstCopies.observe(name, progressPoint{first: byMirror[name].FirstCopy}, l.now) < verdict.StallAfter
		f.Mirrors = append(f.Mirrors, byMirror[name])
		if byMirror[name].Empty() && f.LedgerFresh {
			byMirror[name].EmptyFor = m.emptyMirrors.observe(name, progressPoint{}, l.now)
		}
	}
	m.transitions.sweep(l.now)
	m.emptyMirrors.sweep(l.now)
	m.firstCopies.sweep(l.now)
	m.unwritable.sweep(l.now)
}

// dropEmptyWaves removes from byMirror the waves and mirrors that have no records which a failover could lose. The verdict covers only the
// entries of byMirror. Two kinds of entries are removed:
//   - a wave whose clients only read
//   - a mirror that has no topics of its own, because each topic is assigned to a wave
//
// In the code below, d is a wave or a mirror. d.Parent is the mirror that a wave belongs to, or a mirror's own name.
func (m *Monitor) dropEmptyWaves(f *verdict.Facts, l *snapshot, byMirror map[string]*verdict.LedgerCounts) {
	declared := m.o.Control.DeclaredMirrors()
	hasPartitions := map[string]bool{} // the mirrors that have partitions, themselves or in one of their waves
	for _, d := range declared {
		hasPartitions[d.Parent] = hasPartitions[d.Parent] || (byMirror[d.Name] != nil && !byMirror[d.Name].Empty())
	}
	for _, d := range declared {
		if verdict.CoverageOf(f.Reports, d.Name, l.now).Uncopied > 0 {
			continue // keep the mirror or wave, because one of its topics on the source is not copied yet
		}
		switch c := byMirror[d.Name]; {
		case c == nil || !c.Empty():
			// The mirror or wave is not in the verdict anyway, or it has partitions and so must stay.
		case d.Parent == "":
			// It is unknown which mirror this wave belongs to, so the wave stays in the verdict.
		case d.Parent == d.Name && !hasPartitions[d.Parent]:
			// This mirror has no partition, not even in its waves. It stays, because the verdict must say that nothing is mirrored.
		case m.twoSites.hasTopics(d.Name):
			// The other cluster's ledger lists topics for this mirror or wave. A wave has topics only if its clients write, so this is not
			// a wave of readers. Keep it in the verdict, because its topics may still have to be copied to this cluster.
		default:
			delete(byMirror, d.Name)
			for _, t := range m.o.ClientTroubles(d.Name) {
				// keep the problems of the wave's or mirror's clients, because a failover moves those clients too
				f.Findings.Add("", "", t)
			}
		}
	}
}

func (m *Monitor) newLedgerCounts(name string, declared []control.Mirror) *verdict.LedgerCounts {
	c := &verdict.LedgerCounts{
		Name:     name,
		TwoSites: m.twoSites != nil,
		Deleted:  wavenote.Deleted(m.o.View, name),
		WaveOf:   control.ParentMirror(m.o.View, declared, name),
	}
	c.Retired = len(declared) == 0 && m.o.View.ClientLocation(name).OnThisCluster
	for _, ack := range m.o.View.SwitchAcks(name) {
		// Each instance states in the ledger whether it has a front for this mirror (ack.Front). If any instance has one, c.Front makes the
		// verdict advise a switch instead of a failover. Once the clients are on the destination, there is nothing left to switch, so
		// c.Front stays false.
		c.Front = c.Front || (ack.Front && !m.o.View.ClientLocation(name).OnThisCluster)
	}
	differing := m.o.Control.ConfigDifferences()[name]
	for _, id := range slices.Sorted(maps.Keys(differing)) {
		c.Findings.Add("instance", id, problem.Problem{
			Kind:    verdict.KindConfig,
			Title:   "configured differently",
			Cause:   "these keys differ from this instance's: " + strings.Join(differing[id], ", "),
			Remedy:  "Give all instances the same mirrors.",
			Command: problem.Run("list"),
		})
	}
	for _, t := range m.o.ClientTroubles(name) {
		c.Findings.Add("", "", t)
	}
	if d := m.o.View.LastDrill(name); d != nil && !d.Passed {
		c.Findings.Add("", "", problem.Problem{
			Kind: verdict.KindDrill, Title: "last drill failed", Cause: d.Text,
			Remedy: "A real failover may fail in the same way. Mend the cause and rehearse again.", Command: c.Command("drill"),
		})
	}
	return c
}
