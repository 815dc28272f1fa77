package groups

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/verdict"
)

// Carried says up to which time the source's commits are on the destination.
func (s *Sync) Carried() verdict.Groups {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.health.denied {
		return verdict.Groups{Why: s.health.deniedWhy}
	}
	return s.health.carried
}

// vouch advances that time after a cycle. before is up to when commits had been read when the cycle began.
func (s *Sync) vouch(before time.Time, cycleErr error) {
	unwritten := s.gate.rounds
	if s.gate.early != nil {
		unwritten = append([]*round{s.gate.early}, unwritten...)
		s.gate.early = nil
	}
	for _, r := range unwritten {
		if r.after == nil {
			r.after = new(s.committedAfter(r, before))
		}
	}
	s.vouched = s.plan.done
	s.mu.Lock()
	defer s.mu.Unlock()
	c := &s.health.carried
	s.health.skips = append(s.findSkips(), s.findMisses()...)
	why, lost := s.stuck()
	if lost {
		c.Safe = time.Time{}
	}
	if c.Why = why; cycleErr != nil && !s.contact.down {
		c.Why = cycleErr.Error()
	}
	// Only a whole sweep finds every commit of a new partition. In a recopy, a cycle may find no partition at all, and the verdict
	// would take its time for that of the new copies.
	unread := s.uncopied() || len(s.topics) == 0 && len(s.plan.watched) > 0
	if unread {
		c.Safe = time.Time{}
	}
	for _, p := range s.unsettled() {
		if p.reason == 0 && p.began > s.plan.done && !ledger.DrillTopic(p.Topic) {
			unread, c.Safe = true, time.Time{}
		}
	}
	switch {
	case cycleErr != nil || c.Why != "" || unread:
	case len(unwritten) > 0:
		c.Safe, c.Why = *unwritten[0].after, "offsets wait until the records that their groups may have written are here"
	default:
		c.Safe = s.contact.heard
	}
}

// committedAfter returns a time before the commits of a round that the last cycle has begun, or zero if there is none.
func (s *Sync) committedAfter(r *round, before time.Time) time.Time {
	// A partition's first sweep finds commits of any age, and after a recopy none of them is here.
	firstSweep := func(h heldOffset) bool { return h.part.began > s.vouched && !ledger.DrillTopic(h.part.Topic) }
	for _, held := range r.offsets {
		if slices.ContainsFunc(held, firstSweep) {
			return time.Time{}
		}
	}
	return before
}

// uncopied reports whether a group may have an offset in a partition that no cycle has found ready yet. The verdict names such
// a partition only until it is mirrored, which is up to a cycle before the offset is here. mu is held.
func (s *Sync) uncopied() bool {
	for _, p := range s.unsettled() {
		if p.reason != NotReady || p.seen != nil || p.stopped || ledger.DrillTopic(p.Topic) {
			continue
		}
		if p.began > s.plan.done && len(s.plan.watched) > 0 { // nobody has asked the groups about it
			return true
		}
		for _, g := range s.groups {
			if e := g.entry(p); e != nil && e.read.At >= 0 {
				return true
			}
		}
	}
	return false
}

// stuck names a group that has a released offset or deletion which is not on the destination. lost reports that an offset
// has vanished there, so that no time bounds how far its group goes back. A group that has moved there doesn't count,
// because a failover takes it nowhere. Nor does a partition that is not mirrored, which the verdict names itself. mu
// is held.
func (s *Sync) stuck() (why string, lost bool) {
	first := ""
	for name := range s.open {
		g := s.groups[name]
		for i := 0; g != nil && i < len(g.entries); i++ {
			e := &g.entries[i]
			switch r := e.reason; {
			case e.part.reason != 0, r == Synced, r == Moved, ledger.DrillTopic(e.part.Topic):
			// Members alone don't show that the group has moved. A switch or a failover may have left them behind.
			case r == Active && (e.usedHere || e.dst.At > e.src.At):
			case e.src.At < 0 && (!e.follows || e.untold()), e.dst.At == e.src.At && !e.unsure:
			case r == EndBehind && e.src.At <= e.part.bounds.Position: // only markers lie between the two
			default:
				if lost = lost || e.dst.At < 0 && e.ours; why == "" || name < first {
					first, why = name, strings.TrimSpace(fmt.Sprintf("an offset of group %s can't be written here (%s) %s", quote(name), cmp.Or(r, NotReady), g.err))
				}
			}
		}
	}
	return why, lost
}

// Sums sums up each group's offsets.
func (s *Sync) Sums() []verdict.Group {
	s.mu.Lock()
	defer s.mu.Unlock()
	out := make([]verdict.Group, 0, len(s.groups))
	for name, g := range s.groups {
		sum, reason := verdict.Group{Name: name, Partitions: len(g.entries)}, cmp.Or(g.reason, Synced)
		if g.reason != 0 {
			sum.Again, sum.Lag = -1, -1
		}
		for i := range g.entries {
			e := &g.entries[i]
			again, lag := max(e.read.At-e.dst.At, 0), e.lag()
			if e.dst.At < 0 || e.part.stopped {
				again, lag = -1, -1
			}
			if sum.Again, sum.Lag = verdict.Add(sum.Again, again), verdict.Add(sum.Lag, lag); reason == Synced {
				reason = s.shown(e)
			}
		}
		if sum.State = reason.String(); !ledger.DrillTopic(name) {
			out = append(out, sum)
		}
	}
	return out
}
