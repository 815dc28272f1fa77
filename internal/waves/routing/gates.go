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

// Gates checks whether the waves allow a planned switch. Each cluster's ledger has its own assignment of topics to waves, and either may be
// out of date. So Gates checks both ledgers.
func (s *Service) Gates(r switchover.Move, m *switchover.Mirror) (found []switchover.Gate) {
	for h := range s.Ledgers {
		found = s.byCluster[h.Cluster].wavesGate(m)
		if len(found) > 0 {
			break
		}
	}
	return append(found, s.Forward().orderGates(r)...)
}

// wavesGate checks that all instances have the same waves for a mirror, and that the ledger has assigned each topic to the wave that
// selects it.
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
	if ids := slices.DeleteFunc(wavenote.InstancesWithOtherWaves(view, sel, time.Now()), func(id string) bool { return id == s.ID }); len(ids) > 0 {
		return []switchover.Gate{
			switchover.RefuseEvenForced(name, "instance "+switchover.FirstFew(ids)+" has other waves in mirror "+sel.Mirror(),
				"give all instances the same file"),
		}
	}
	// Wait until the waves that were removed from the configuration are gone from the ledger too. The switch would move such a wave's
	// former clients, but the ledger would still place the wave and its groups on the old cluster. The fronts would then go on refusing
	// those groups on the new cluster.
	if ending := slices.DeleteFunc(slices.Clone(view.SwitchedMirrors()), func(wave string) bool {
		return wavenote.MirrorOf(view, wave) != m.Mirror || !s.isRemovedWave(wave) || len(s.Partitions(wave)) > 0
	}); len(ending) > 0 {
		return notYet("wave "+switchover.FirstFew(ending)+" has left the file, and is still being removed from the ledger",
			"check again in a moment")
	}
	if len(sel.Waves()) == 0 && len(s.Siblings(m.Mirror)) == 0 {
		return nil
	}
	unstored := slices.DeleteFunc(sel.Waves(), func(wave string) bool { return wavenote.WaveNote.Find(view, wave) != nil })
	if len(unstored) > 0 || s.Selection(m.Mirror).Digest() != sel.Digest() {
		return notYet("the waves of mirror "+sel.Mirror()+" are being set up", "check again in a moment")
	}
	reassigning := map[string]bool{}
	stuck := map[string]bool{}
	view.Each(func(p *ledger.Partition) {
		if p.Record == nil || ledger.IsDrillTopic(p.Topic) || wavenote.MirrorOf(view, p.Record.Mirror) != sel.Mirror() {
			return
		}
		switch from, to := p.Record.Mirror, sel.OfTopic(p.Topic); {
		case from == to, from != m.Mirror && to != m.Mirror:
		case !wavenote.CanReassign(view, from, to):
			// The topic can't be reassigned now. The assignment in the ledger remains valid, and orderGates uses that assignment.
		case p.Stopped():
			stuck[p.Topic] = true
		default:
			reassigning[p.Topic] = true
		}
	})
	switch {
	case len(reassigning) > 0:
		return notYet("topic "+switchover.FirstFew(slices.Sorted(maps.Keys(reassigning)))+" is still being assigned to its wave",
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

// WavesLeft returns the waves that stay on the source when a planned switch moves the rest of their mirror to the destination. The waves
// are in the order of the configuration.
func (s *Service) WavesLeft(r switchover.Move) []string {
	if r.To == sites.First || r.Lost || s.IsWave(r.Mirror) {
		return nil
	}
	return slices.DeleteFunc(s.Selection(r.Mirror).Waves(), func(wave string) bool { return !s.OnFirstCluster(wave) })
}

// maxConflictsListed limits how many clients or topics one gate lists in its message.
const maxConflictsListed = 3

// minObservationTime is how long the fronts must have observed their clients before a switch, because a group that no front has observed
// would not move with its clients. Every member sends its group id in each heartbeat. By default, heartbeats are at most 5 s apart in every
// group protocol.
const minObservationTime = 6 * time.Second

// orderGates checks whether a mirror's clients can move while the clients of the source's other mirrors and waves stay where they are. The
// switch must not separate a client from a topic, a group or a transactional id that the client needs. orderGates learns what each client
// needs from the requests that the fronts have observed.
func (s *Service) orderGates(r switchover.Move) []switchover.Gate {
	f := s.siblingIndex()
	if len(f.siblings(r.Mirror)) == 0 {
		return nil
	}
	seen := s.allUses()
	now := time.Now()
	e := s.topology(f, r.Mirror, seen.Uses)
	var recent, old []waves.Conflict
	for _, c := range e.Conflicts(r.Mirror) {
		if now.Sub(c.Last) < waves.Recent {
			recent = append(recent, c)
		} else {
			old = append(old, c)
		}
	}
	silent, starting := s.unreportedInstances(f, r.Mirror)
	inputs, inputsTransient := s.unreadyInputs(r, e)
	found := slices.Concat(silent, s.conflictProblems(r, recent, true), inputs, s.conflictProblems(r, old, false))
	// Since is when the fronts began to observe their clients, and comes from the instances' reports in the ledger. If the fronts have
	// observed requests but Since is zero, no instance has stored a report yet. The observation has then only just begun.
	firstNoteDue := seen.Since.IsZero() && len(seen.Uses) > 0
	if now.Sub(seen.Since) < minObservationTime || firstNoteDue {
		found = append(found, problem.Problem{
			Blocks: true,
			Cause:  "the fronts have only just begun to watch, and may not have seen every group yet",
			Remedy: "check again in a moment",
		})
	}
	if now.Sub(seen.Missed) < waves.Recent {
		found = append(found, problem.Problem{
			Cause: fmt.Sprintf("the fronts have missed some of what their clients do, because an instance keeps at most %d uses of names",
				waves.MaxUses),
			Remedy: "check the order yourself; a client that is on the wrong side gets an error",
		})
	}
	if len(found) == 0 {
		return []switchover.Gate{
			{
				Name:  "order",
				Level: switchover.OK,
				Text:  "no client is parted from what it writes or reads, " + describeObservation(seen.Since, now),
			},
		}
	}
	g := switchover.GateOf(found...)
	// If the gate is marked as Transient, the switch waits for it to pass. Don't mark it in these cases, because waiting wouldn't help:
	//
	//   - The switch would separate a client from something that the client has recently used.
	//   - An instance still hasn't reported on its clients long after its start.
	//   - The clients read another mirror's topic whose copying is stuck.
	staysSilent := len(silent) > 0 && !starting
	lasts := len(recent) > 0 || staysSilent || !inputsTransient
	g.Name = "order"
	g.Transient = g.Level == switchover.No && !lasts
	return []switchover.Gate{g}
}

func describeObservation(since, now time.Time) string {
	if since.IsZero() {
		return "but no front has watched yet"
	}
	return "as far as the fronts have seen in " + now.Sub(since).Round(time.Second).String()
}

// unreportedInstances returns a problem if a running instance has a front, but has not stored in the ledger which topics and groups its
// clients use. An instance of an earlier release never stores this. After the switch, such an instance would also let clients go on using
// the switched topics on the source. starting is true if all these instances have only just started.
func (s *Service) unreportedInstances(f siblingIndex, mirror string) (_ []problem.Problem, starting bool) {
	ids := map[string]bool{}
	starting = true
	for _, name := range append(f.siblings(mirror), mirror) {
		for id, m := range s.View.SwitchAcks(name) {
			i := s.View.Instance(id)
			switch {
			case !m.Front || id == s.ID:
				// The instance has no front. Or it is this instance, which needs no report about its own clients.
			case i == nil || !time.Now().Before(i.Lease):
				// The instance has left, or has stopped renewing its lease in the ledger, so no report can be expected.
			case !wavenote.HasReported(s.View, i):
				// The instance has stored no report since its start, so a conflict among its clients would go unnoticed.
				ids[id] = true
				starting = starting && time.Since(i.Started) < switchover.ArmTimeout
			}
		}
	}
	if len(ids) == 0 {
		return nil, false
	}
	return []problem.Problem{{
		Blocks: true,
		Cause:  "instance " + switchover.FirstFew(slices.Sorted(maps.Keys(ids))) + " has not told what its clients write and read",
		Remedy: "check again in a moment, and upgrade it if it runs an earlier release",
	}}, starting
}

func (s *Service) conflictProblems(r switchover.Move, all []waves.Conflict, blocks bool) (found []problem.Problem) {
	all = slices.CompactFunc(all, func(a, b waves.Conflict) bool { return a.ID == b.ID })
	for _, c := range all[:min(len(all), maxConflictsListed)] {
		p := problem.Problem{Blocks: blocks, Cause: s.describeConflict(c)}
		p.Advise("%s", s.conflictRemedy(r, c))
		if !blocks {
			p.Cause += fmt.Sprintf(", last seen %s ago", plural.Of(int64(time.Since(c.Last)/(24*time.Hour)), "day"))
		}
		found = append(found, p)
	}
	if more := len(all) - maxConflictsListed; more > 0 {
		found[len(found)-1].Cause += fmt.Sprintf(" (and %s more)", plural.Of(more, "client"))
	}
	return found
}

func clientName(c clients.Client) string { return "client " + switchover.Quote(c.ID) + " at " + c.Host }

// label returns "wave NAME" or "mirror NAME".
func (s *Service) label(name string) string {
	if s.IsWave(name) {
		return "wave " + name
	}
	return "mirror " + name
}

func (s *Service) describeConflict(c waves.Conflict) string {
	who := clientName(c.Client) + " of " + s.label(c.Mirror)
	other := s.label(c.Other)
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

func (s *Service) conflictRemedy(r switchover.Move, c waves.Conflict) problem.Text {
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
		return problem.Say("go back in reverse order, first with %s", s.SwitchCommand(c.Other, sites.First))
	}
	return problem.Say("move the readers first with %s, or %s", s.SwitchCommand(c.Mirror, sites.Second), join)
}

// unreadyInputs reports out-of-date copies of other mirrors' topics that the moving clients read. transient is true if all of these
// problems will go away by themselves, as with a new partition.
func (s *Service) unreadyInputs(r switchover.Move, e *waves.Topology) (found []problem.Problem, transient bool) {
	if r.To == sites.First {
		return nil, true
	}
	replaced, transient := s.replacedInputs(r.Mirror, e)
	var stuck []string
	for topic := range e.Inputs(r.Mirror) {
		s.View.EachOf(topic, func(p *ledger.Partition) {
			if !p.Flows() && !slices.Contains(replaced, topic) {
				stuck = append(stuck, partkey.Of(topic, p.Partition).String())
				transient = transient && headsForMirroring(p)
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
	for _, topic := range replaced[:min(len(replaced), maxConflictsListed)] {
		p := problem.Problem{
			Blocks: true,
			Cause:  "topic " + topic + " was deleted and created again, and the clients would get the copy of the old one",
		}
		p.Advise("%s mirrors the new one instead", problem.Run("delete --mirror", e.Topics[topic], "--topic", topic))
		found = append(found, p)
	}
	return found, transient
}

// headsForMirroring reports whether the copying of a partition will begin or resume without an operator's help.
func headsForMirroring(p *ledger.Partition) bool {
	return p.Record != nil && p.Record.State != epoch.StateFailed && p.Desired() == epoch.StateMirroring
}

// maxDeletionWait is how long a switch may wait for Lockstep to delete the copy of a topic that was deleted and created again on the
// source. Lockstep deletes such a copy by itself if topics.delete_after is set.
const maxDeletionWait = time.Minute

// replacedInputs finds the topics that were deleted and created again on the source, while their copies still have the old topic's records.
// It considers only the topics that the given mirror's switch leaves on the source, because the moved clients would read those from the
// copies. The topics are sorted.
//
// transient is false if some copy is known to remain, so that waiting would not help. A copy is not known to remain if it is about to be
// deleted, or if the ledger doesn't say yet what happens to it.
func (s *Service) replacedInputs(mirror string, e *waves.Topology) (topics []string, transient bool) {
	transient = true
	for _, f := range deletenote.All(s.View) {
		if f.Recreated && e.Staying(mirror, f.Topic) && deletenote.Orphan(s.View, f.Topic) != nil {
			m := s.Mirrors()[f.Mirror]
			// With topics.delete_after, Lockstep deletes the old copy by itself, and then mirrors the new topic. But Lockstep keeps the
			// copy if the source has lost many topics at once (Disaster), because the records may exist nowhere else.
			expires := m != nil && m.DeleteAfter > 0 && f.Cause != deletenote.Disaster
			expiresSoon := expires && time.Until(f.At.Add(m.DeleteAfter)) < maxDeletionWait
			aboutToGo := expiresSoon || f.Step == deletenote.Dropping || deletenote.IsHidden(s.View, f.Topic)
			topics = append(topics, f.Topic)
			// The switch should wait for the old copy's deletion only if that deletion is near or under way, and has not failed.
			transient = transient && f.Error == "" && aboutToGo
		}
	}
	// The error can be ignored, because this call fails only for an invalid pattern, and the selection has no pattern.
	refused, _, _ := s.Control.Topics(control.Selection{})
	for _, t := range refused {
		if t.Replaced && e.Staying(mirror, t.Topic) && deletenote.CopyOf(s.View, t.Topic).Follows {
			topics = append(topics, t.Topic)
		}
	}
	slices.Sort(topics)
	return slices.Compact(topics), transient
}

// DescribeRemaining returns a message which says that the given waves are still on the source, and advice on how to move them.
func (s *Service) DescribeRemaining(waves []string) (cause string, remedy problem.Text) {
	return "the clients of wave " + strings.Join(waves, ", ") + " are still on the source",
		problem.Say("switch each of them, beginning with %s", s.SwitchCommand(waves[0], sites.Second))
}
