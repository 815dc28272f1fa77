package routing

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/clients"
	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/switchover/sites"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
	"github.com/lockstep-kafka/lockstep/internal/waves"
	"github.com/lockstep-kafka/lockstep/internal/waves/wavenote"
)

// Gates says whether the waves allow a planned switch. It asks each ledger, because the topics change hands in all.
func (s *Service) Gates(r switchover.Move, m *switchover.Mirror) (found []switchover.Gate) {
	for h := range s.Ledgers {
		found = s.halves[h.Cluster].wavesGate(m)
		if len(found) > 0 {
			break
		}
	}
	return append(found, s.Forward().orderGates(r)...)
}

// wavesGate says whether all instances agree on a mirror's waves, and whether each has what it selects.
func (s *Service) wavesGate(m *switchover.Mirror) []switchover.Gate {
	const name = "waves"
	view, sel := s.View, m.Waves
	if sel == nil {
		return nil
	}
	notYet := func(cause, remedy string) []switchover.Gate {
		g := switchover.RefuseEvenForced(name, cause, remedy)
		g.Transient = true
		return []switchover.Gate{g}
	}
	if ids := slices.DeleteFunc(wavenote.Dissenters(view, sel, time.Now()), func(id string) bool { return id == s.ID }); len(ids) > 0 {
		return []switchover.Gate{
			switchover.RefuseEvenForced(name, "instance "+switchover.FirstFew(ids)+" has other waves in mirror "+sel.Mirror(),
				"give all instances the same file"),
		}
	}
	// Such a wave would stay behind without clients, and keep its groups closed on the cluster that they go to.
	if ending := slices.DeleteFunc(slices.Clone(view.SwitchedMirrors()), func(wave string) bool {
		return wavenote.Whole(view, wave) != m.Mirror || !s.removed(wave) || len(s.Partitions(wave)) > 0
	}); len(ending) > 0 {
		return notYet("wave "+switchover.FirstFew(ending)+" has left the file, and is still being removed from the ledger",
			"check again in a moment")
	}
	if len(sel.Waves()) == 0 && len(s.Siblings(m.Mirror)) == 0 {
		return nil
	}
	unborn := slices.DeleteFunc(sel.Waves(), func(wave string) bool { return wavenote.WaveNote.Find(view, wave) != nil })
	if len(unborn) > 0 || s.Selection(m.Mirror).Digest() != sel.Digest() {
		return notYet("the waves of mirror "+sel.Mirror()+" are being set up", "check again in a moment")
	}
	coming := map[string]bool{}
	stuck := map[string]bool{}
	view.Each(func(p *ledger.Partition) {
		if p.Record == nil || ledger.IsDrillTopic(p.Topic) || wavenote.Whole(view, p.Record.Mirror) != sel.Mirror() {
			return
		}
		switch from, to := p.Record.Mirror, sel.OfTopic(p.Topic); {
		case from == to, from != m.Mirror && to != m.Mirror:
		case !wavenote.Together(view, from, to): // the ledger's word stands, and the order is checked by that
		case p.Stopped():
			stuck[p.Topic] = true
		default:
			coming[p.Topic] = true
		}
	})
	switch {
	case len(coming) > 0:
		return notYet("topic "+switchover.FirstFew(slices.Sorted(maps.Keys(coming)))+" is still being assigned to its wave",
			"check again in a moment")
	case len(stuck) > 0:
		return []switchover.Gate{
			switchover.Refuse(name,
				"topic "+switchover.FirstFew(slices.Sorted(maps.Keys(stuck)))+" is STOPPED, and has not been assigned to its new wave",
				"check again in a moment, or give it its former wave"),
		}
	}
	return nil
}

// WavesLeft returns the waves that a planned switch of their mirror's own clients to the destination leaves behind, in the
// order of the file.
func (s *Service) WavesLeft(r switchover.Move) []string {
	if r.To == sites.First || r.Lost || s.IsWave(r.Mirror) {
		return nil
	}
	return slices.DeleteFunc(s.Selection(r.Mirror).Waves(), func(wave string) bool { return !s.OnFirstCluster(wave) })
}

// conflictsNamed bounds the clients that one gate names.
const conflictsNamed = 3

// leastWatch is the time in which every member names its group: by default, no protocol's heartbeats are more than 5 s apart.
// A group that no front has seen would not move with its clients.
const leastWatch = 6 * time.Second

// orderGates says whether a mirror's clients can move while those of its siblings, the other mirrors and waves of its source, stay where
// they are. It goes by what the fronts have seen clients write, read and join (seen.Uses). A conflict is a client that the switch would
// part from a topic, a group or a transactional id that it needs.
func (s *Service) orderGates(r switchover.Move) []switchover.Gate {
	f := s.families()
	if len(f.siblings(r.Mirror)) == 0 {
		return nil
	}
	seen := s.seen()
	now := time.Now()
	e := s.estate(f, r.Mirror, seen.Uses)
	var recent, old []waves.Conflict
	for _, c := range e.Conflicts(r.Mirror) {
		if now.Sub(c.Last) < waves.Recent {
			recent = append(recent, c)
		} else {
			old = append(old, c)
		}
	}
	silent, starting := s.unwatched(f, r.Mirror)
	inputs, coming := s.unreadyInputs(r, e)
	found := slices.Concat(silent, s.conflicts(r, recent, true), inputs, s.conflicts(r, old, false))
	// Since is when the fronts began to watch, and comes from the instances' reports in the ledger. If clients were seen but Since is zero,
	// no instance has stored a report yet, so the watch has only just begun.
	firstNoteDue := seen.Since.IsZero() && len(seen.Uses) > 0
	if now.Sub(seen.Since) < leastWatch || firstNoteDue {
		found = append(found, problem.Problem{
			Blocks: true,
			Cause:  "the fronts have only just begun to watch, and may not have seen every group yet",
			Remedy: "check again in a moment",
		})
	}
	if now.Sub(seen.Missed) < waves.Recent {
		found = append(found, problem.Problem{
			Cause: fmt.Sprintf("the fronts have missed some of what their clients do, because an instance keeps at most %d uses of names",
				waves.MostUses),
			Remedy: "check the order yourself; a client that is on the wrong side gets an error",
		})
	}
	if len(found) == 0 {
		return []switchover.Gate{
			{Name: "order", Level: switchover.OK, Text: "no client is parted from what it writes or reads, " + watched(seen.Since, now)},
		}
	}
	g := switchover.GateOf(found...)
	// Passing makes a switch wait for the "no" to end, instead of refusing. Waiting doesn't mend a recent conflict, or an instance that
	// still hasn't reported long after its start. Nor does it mend a stuck copy of a sibling's topic that the clients read (!coming).
	staysSilent := len(silent) > 0 && !starting
	lasts := len(recent) > 0 || staysSilent || !coming
	g.Name = "order"
	g.Transient = g.Level == switchover.No && !lasts
	return []switchover.Gate{g}
}

func watched(since, now time.Time) string {
	if since.IsZero() {
		return "but no front has watched yet"
	}
	return "as far as the fronts have seen in " + now.Sub(since).Round(time.Second).String()
}

// unwatched finds the running fronts that have not reported what their clients do, as those of an earlier release never do. They would not
// refuse the moved topics on the source either. starting says that all of them have just started.
func (s *Service) unwatched(f families, mirror string) (_ []problem.Problem, starting bool) {
	ids := map[string]bool{}
	starting = true
	for _, name := range append(f.siblings(mirror), mirror) {
		for id, m := range s.View.SwitchAcks(name) {
			i := s.View.Instance(id)
			switch {
			case !m.Front || id == s.ID:
				// The instance has no front. Or it is this one, which knows its own clients without a report.
			case i == nil || !time.Now().Before(i.Lease):
				// The instance has left, or has stopped renewing its lease in the ledger, so no report can be expected.
			case !wavenote.Watches(s.View, i):
				// It has stored no report since its start, so a conflict among its clients would go unnoticed.
				ids[id] = true
				starting = starting && time.Since(i.Started) < switchover.ArmTimeout
			}
		}
	}
	if len(ids) == 0 {
		return nil, false
	}
	return []problem.Problem{{
		Blocks: true, Cause: "instance " + switchover.FirstFew(slices.Sorted(maps.Keys(ids))) + " has not told what its clients write and read",
		Remedy: "check again in a moment, and upgrade it if it runs an earlier release",
	}}, starting
}

func (s *Service) conflicts(r switchover.Move, all []waves.Conflict, blocks bool) (found []problem.Problem) {
	all = slices.CompactFunc(all, func(a, b waves.Conflict) bool { return a.ID == b.ID })
	for _, c := range all[:min(len(all), conflictsNamed)] {
		p := problem.Problem{Blocks: blocks, Cause: s.describeConflict(c)}
		p.Advise("%s", s.mend(r, c))
		if !blocks {
			p.Cause += fmt.Sprintf(", last seen %s ago", plural.Of(int64(time.Since(c.Last)/(24*time.Hour)), "day"))
		}
		found = append(found, p)
	}
	if more := len(all) - conflictsNamed; more > 0 {
		found[len(found)-1].Cause += fmt.Sprintf(" (and %s more)", plural.Of(more, "client"))
	}
	return found
}

func clientName(c clients.Client) string { return "client " + switchover.Quote(c.ID) + " at " + c.Host }

// called returns "wave NAME" or "mirror NAME".
func (s *Service) called(name string) string {
	if s.IsWave(name) {
		return "wave " + name
	}
	return "mirror " + name
}

func (s *Service) describeConflict(c waves.Conflict) string {
	who := clientName(c.Client) + " of " + s.called(c.Mirror)
	other := s.called(c.Other)
	switch {
	case c.Kind == waves.Writes:
		return fmt.Sprintf("%s writes to topic %s of %s", who, c.Name, other)
	case c.Kind.Reading():
		return fmt.Sprintf("%s reads topic %s of %s", who, c.Name, other)
	case c.With == clients.Client{}:
		return fmt.Sprintf("%s uses group %s of %s", who, switchover.Quote(c.Name), other)
	case c.Kind == waves.Joins:
		return fmt.Sprintf("group %s would be split between %s and %s of %s", switchover.Quote(c.Name), who, clientName(c.With), other)
	}
	return fmt.Sprintf("transactional id %s would be split between %s and %s of %s",
		switchover.Quote(c.Name), who, clientName(c.With), other)
}

func (s *Service) mend(r switchover.Move, c waves.Conflict) problem.Text {
	join := "give that client the address of the front of " + c.Other
	switch sel := s.Selection(c.Other); {
	case sel == nil || sel.Mirror() != c.Front:
	case s.IsWave(c.Other):
		join = "add that client to wave " + c.Other
	case c.Kind == waves.Writes:
		join = "add that topic to wave " + c.Mirror
	default:
		join = "take that client out of wave " + c.Mirror
	}
	switch {
	case !c.Kind.Reading():
		return problem.Text{Words: join}
	case r.To == sites.First:
		return problem.Say("go back in reverse order, first with %s", s.Towards(c.Other, sites.First))
	}
	return problem.Say("move the readers first with %s, or %s", s.Towards(c.Mirror, sites.Second), join)
}

// unreadyInputs finds the topics of other mirrors that the moving clients read (their inputs), and whose copies are out of date. coming
// says that each of these problems ends by itself, as with a new partition.
func (s *Service) unreadyInputs(r switchover.Move, e *waves.Estate) (found []problem.Problem, coming bool) {
	if r.To == sites.First {
		return nil, true
	}
	replaced, coming := s.replacedInputs(r.Mirror, e)
	var stuck []string
	for topic := range e.Inputs(r.Mirror) {
		s.View.EachOf(topic, func(p *ledger.Partition) {
			if !p.Flows() && !slices.Contains(replaced, topic) {
				stuck = append(stuck, partkey.Of(topic, p.Partition).String())
				coming = coming && headsForMirroring(p)
			}
		})
	}
	slices.Sort(stuck)
	if len(stuck) > 0 {
		p := problem.Problem{
			Blocks: true,
			Cause:  "the clients read " + switchover.FirstFew(stuck) + ", which another mirror is not copying now",
		}
		p.Advise("ask %s why", problem.Run("describe"))
		found = append(found, p)
	}
	for _, topic := range replaced[:min(len(replaced), conflictsNamed)] {
		p := problem.Problem{
			Blocks: true,
			Cause:  "topic " + topic + " was deleted and created again, and the clients would get the copy of the old one",
		}
		p.Advise("%s mirrors the new one instead", problem.Run("delete --mirror", e.Topics[topic], "--topic", topic))
		found = append(found, p)
	}
	return found, coming
}

// headsForMirroring reports whether the copying of a partition will begin or resume without an operator's help.
func headsForMirroring(p *ledger.Partition) bool {
	return p.Record != nil && p.Record.State != epoch.StateFailed && p.Desired() == epoch.StateMirroring
}

// dropsSoon is how long a switch waits for topics.delete_after.
const dropsSoon = time.Minute

// replacedInputs returns the staying topics whose copies have the records of an earlier topic of that name, sorted. coming says that
// each copy is about to be dropped, or that the ledger has yet to note what becomes of it.
func (s *Service) replacedInputs(mirror string, e *waves.Estate) (topics []string, coming bool) {
	coming = true
	for _, f := range deletenote.All(s.View) {
		if f.Recreated && e.Staying(mirror, f.Topic) && deletenote.Orphan(s.View, f.Topic) != nil {
			m := s.Mirrors()[f.Mirror]
			// With topics.delete_after, Lockstep deletes the old copy by itself, and then mirrors the new topic. It doesn't if the source
			// has lost many topics at once (Disaster), because the copy may be the last.
			expires := m != nil && m.DeleteAfter > 0 && f.Cause != deletenote.Disaster
			expiresSoon := expires && time.Until(f.At.Add(m.DeleteAfter)) < dropsSoon
			aboutToGo := expiresSoon || f.Step == deletenote.Dropping
			topics = append(topics, f.Topic)
			// Waiting helps only if the deletion is near or under way (Dropping), and has not failed (Error).
			coming = coming && f.Error == "" && aboutToGo
		}
	}
	refused, _, _ := s.Control.Topics(control.Selection{}) // only a pattern can be wrong
	for _, t := range refused {
		if t.Replaced && e.Staying(mirror, t.Topic) && deletenote.CopyOf(s.View, t.Topic).Follows {
			topics = append(topics, t.Topic)
		}
	}
	slices.Sort(topics)
	return slices.Compact(topics), coming
}

// Remain says that some waves are left, and how to move them.
func (s *Service) Remain(waves []string) (cause string, remedy problem.Text) {
	return "the clients of wave " + strings.Join(waves, ", ") + " are still on the source",
		problem.Say("switch each of them, beginning with %s", s.Towards(waves[0], sites.Second))
}
