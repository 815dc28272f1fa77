package groups

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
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

// vouch advances that time, Safe, after a cycle, which is one turn of reading and copying offsets. A zero Safe promises nothing.
// before is up to when commits had been read when the cycle began.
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
	c.Why = why
	if cycleErr != nil && !s.contact.down {
		c.Why = cycleErr.Error()
	}
	// No time is promised while a new partition may have commits that are not copied. Only a sweep, which reads all groups, finds them.
	// The same holds if the source has groups (watched) and this instance has no partition. That happens while topics are copied anew,
	// and the verdict would apply the time to the new copies.
	unread := s.uncopied() || (len(s.topics) == 0 && len(s.plan.watched) > 0)
	if unread {
		c.Safe = time.Time{}
	}
	for _, p := range s.unsettled() {
		if p.reason == 0 && p.began > s.plan.done && !ledger.IsDrillTopic(p.Topic) {
			unread = true
			c.Safe = time.Time{}
		}
	}
	switch {
	case cycleErr != nil || c.Why != "" || unread:
	case len(unwritten) > 0:
		c.Safe = *unwritten[0].after
		c.Why = "offsets wait until the records that their groups may have written are here"
	default:
		c.Safe = s.contact.heard
	}
}

// committedAfter returns a time before the commits of a round that the last cycle has begun, or zero if there is none.
func (s *Sync) committedAfter(r *round, before time.Time) time.Time {
	// A partition's first sweep finds commits of any age, and after a recopy none of them is here.
	firstSweep := func(h heldOffset) bool { return h.part.began > s.vouched && !ledger.IsDrillTopic(h.part.Topic) }
	for _, held := range r.offsets {
		if slices.ContainsFunc(held, firstSweep) {
			return time.Time{}
		}
	}
	return before
}

// uncopied reports whether a group may have an offset in a partition that no cycle has found ready yet, or since its stop. The
// verdict names such a partition only until it is mirrored, which is up to a cycle before the offset is here. mu is held.
func (s *Sync) uncopied() bool {
	for _, p := range s.unsettled() {
		if p.reason != NotReady || ledger.IsDrillTopic(p.Topic) {
			continue
		}
		if p.stopped && len(s.plan.watched) > 0 { // it is about to be mirrored again, and no commit was followed since its stop
			return true
		}
		if p.seen != nil || p.stopped {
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

// stuck names a group with an offset or a deletion that is due on the destination, and is not there. lost reports that an offset
// has vanished there, so that no time bounds how far its group goes back. mu is held.
func (s *Sync) stuck() (why string, lost bool) {
	first := ""
	for name := range s.open {
		g := s.groups[name]
		for i := 0; g != nil && i < len(g.entries); i++ {
			e := &g.entries[i]
			if !e.unwritten() {
				continue
			}
			if e.dst.At < 0 && e.ours {
				lost = true // The destination has had a copy of this offset (ours), and has none now.
			}
			if why != "" && name >= first {
				continue
			}
			reason := cmp.Or(e.part.reason, e.reason)
			if reason == 0 || reason == Synced { // it has not been compared yet
				reason = NotReady
			}
			first = name
			why = strings.TrimSpace(fmt.Sprintf("an offset of group %s can't be written here (%s) %s", quote(name), reason, g.err))
		}
	}
	return why, lost
}

// unwritten reports whether the destination lacks what the gate has released, so that a failover would set the group back.
func (e *entry) unwritten() bool {
	p := e.part
	switch {
	case ledger.IsDrillTopic(p.Topic):
		return false
	case p.reason == Stopped, p.reason != 0 && p.stopped: // the source's commits no longer count
		return false
	case p.reason != 0 && p.seen == nil: // see [Sync.uncopied]
		return false
	case e.reason == Synced && e.last.src == e.src:
		// An offset that was cut down to the log's end is written only while that end is known to be the same.
		return e.dst.At < e.src.At && (p.reason != 0 || p.moved > e.looked)
	case e.reason == Moved: // a failover takes the group nowhere
		return false
	case e.reason == Active && (e.usedHere || e.dst.At > e.src.At):
		// The group has moved. Members alone don't show that, because a switch or a failover may have left them behind.
		return false
	case e.src.At < 0 && (!e.follows || e.untold()): // there is nothing to write or to delete
		return false
	case e.reason == EndBehind && e.src.At <= p.bounds.Position: // only markers lie between the two
		return false
	}
	return e.dst.At != e.src.At || e.unsure
}

// Sums sums up each group's offsets.
func (s *Sync) Sums() []verdict.Group {
	s.mu.Lock()
	defer s.mu.Unlock()
	out := make([]verdict.Group, 0, len(s.groups))
	for name, g := range s.groups {
		sum := verdict.Group{Name: name, Partitions: len(g.entries)}
		reason := cmp.Or(g.reason, Synced)
		if g.reason != 0 {
			sum.Again = -1
			sum.Lag = -1
		}
		for i := range g.entries {
			e := &g.entries[i]
			again := max(e.read.At-e.dst.At, 0)
			lag := e.lag()
			if e.dst.At < 0 || e.part.stopped {
				again, lag = -1, -1
			}
			sum.Again = verdict.Add(sum.Again, again)
			sum.Lag = verdict.Add(sum.Lag, lag)
			if reason == Synced {
				reason = s.shown(e)
			}
		}
		sum.State = reason.String()
		if !ledger.IsDrillTopic(name) {
			out = append(out, sum)
		}
	}
	return out
}
