package groups

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
)

// SyncedUntil returns, for the verdict, the time up to which the source's commits have been copied to the destination.
func (s *Sync) SyncedUntil() verdict.GroupSync {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.health.denied {
		return verdict.GroupSync{Why: s.health.deniedWhy}
	}
	return s.health.syncedUntil
}

// updateSafeTime runs after each sync cycle, and updates Safe: the time up to which the source's commits have been copied. A zero Safe
// means that no such time is known. before is the time up to which commits had been read when the cycle began.
func (s *Sync) updateSafeTime(before time.Time, cycleErr error) {
	unwritten := s.barrier.rounds
	if s.barrier.clampedRound != nil {
		unwritten = append([]*barrierRound{s.barrier.clampedRound}, unwritten...)
		s.barrier.clampedRound = nil
	}
	for _, r := range unwritten {
		if r.committedAfter == nil {
			r.committedAfter = new(s.committedAfter(r, before))
		}
	}
	s.safeTimeSweep = s.plan.done
	s.mu.Lock()
	defer s.mu.Unlock()
	c := &s.health.syncedUntil
	s.health.skips = append(s.findSkips(), s.findMisses()...)
	why, lost := s.findUnwritten()
	if lost {
		c.Safe = time.Time{}
	}
	c.Why = why
	if cycleErr != nil && !s.contact.down {
		c.Why = cycleErr.Error()
	}
	// Safe is cleared in two cases. First, a partition that this instance has just begun to mirror may have old commits, which are found
	// only when all groups have been read. Second, the source may have groups while this instance has no partition, as happens while topics
	// are copied again from scratch. The verdict must not apply the earlier value of Safe to the new copies.
	unread := s.mayHaveUncopied() || (len(s.topics) == 0 && len(s.plan.watched) > 0)
	if unread {
		c.Safe = time.Time{}
	}
	for _, p := range s.activeParts() {
		if p.reason == 0 && p.beganCycle > s.plan.done && !ledger.IsDrillTopic(p.Topic) {
			unread = true
			c.Safe = time.Time{}
		}
	}
	switch {
	case cycleErr != nil || c.Why != "" || unread:
	case len(unwritten) > 0:
		c.Safe = *unwritten[0].committedAfter
		c.Why = "offsets wait until the records that their groups may have written are here"
	default:
		c.Safe = s.contact.readUntil
	}
}

// committedAfter returns a time that precedes all commits in r, or zero if no such time is known. r is a set of group offsets that the last
// sync cycle has read, and that are not fully copied yet.
func (s *Sync) committedAfter(r *barrierRound, before time.Time) time.Time {
	// When a partition's mirroring begins, the first read of all groups can find commits of any age. If the topic was copied again from
	// scratch, the destination has none of them. So no time is returned if r contains such a commit.
	firstSweep := func(h blockedOffset) bool {
		return h.part.beganCycle > s.safeTimeSweep && !ledger.IsDrillTopic(h.part.Topic)
	}
	for _, blocked := range r.offsets {
		if slices.ContainsFunc(blocked, firstSweep) {
			return time.Time{}
		}
	}
	return before
}

// mayHaveUncopied reports whether a group may have uncopied offsets in a partition whose mirroring is about to begin, or to resume after a
// failover. The verdict's own warning about such a partition ends as soon as the partition is mirrored. The offsets can arrive up to one
// sync cycle later, and mayHaveUncopied covers that gap. The caller must hold mu.
func (s *Sync) mayHaveUncopied() bool {
	for _, p := range s.activeParts() {
		if p.reason != NotReady || ledger.IsDrillTopic(p.Topic) {
			continue
		}
		if deletenote.IsHidden(s.o.Notes, p.Topic) {
			continue // The source has deleted the topic, so its mirroring will never begin.
		}
		if p.lastSyncDone && len(s.plan.watched) > 0 {
			// The partition is about to be mirrored again, and no commit has been read since its failover.
			return true
		}
		if p.lastLog != nil || p.lastSyncDone {
			continue
		}
		if p.beganCycle > s.plan.done && len(s.plan.watched) > 0 { // The groups' offsets have not been read for this partition yet.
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

// findUnwritten returns a message about one group whose offset should have been written or deleted on the destination, but was not. The
// second result is true if a copied offset has vanished from the destination. In that case, there is no limit to how far a failover would
// rewind the group. The caller must hold mu.
func (s *Sync) findUnwritten() (why string, lost bool) {
	first := ""
	for name := range s.toCompare {
		g := s.groups[name]
		for i := 0; g != nil && i < len(g.entries); i++ {
			e := &g.entries[i]
			if !e.unwritten() {
				continue
			}
			if deletenote.IsHidden(s.o.Notes, e.part.Topic) {
				continue // The source has deleted the topic, so no failover brings a group to its copy.
			}
			if e.dst.At < 0 && e.wasSynced {
				lost = true // The destination has had a copy of this offset, and has no offset now.
			}
			if why != "" && name >= first {
				continue
			}
			reason := cmp.Or(e.part.reason, e.reason)
			if reason == 0 || reason == Synced { // The offset has not been compared yet.
				reason = NotReady
			}
			first = name
			why = strings.TrimSpace(fmt.Sprintf("an offset of group %s can't be written here (%s) %s", quote(name), reason, g.err))
		}
	}
	return why, lost
}

// unwritten reports whether the destination lacks an offset that is ready to be copied, so that a failover would rewind the group.
func (e *offsetEntry) unwritten() bool {
	p := e.part
	switch {
	case ledger.IsDrillTopic(p.Topic):
		return false
	case p.reason == Stopped, p.reason != 0 && p.lastSyncDone: // The partition is failed over, so the source's commits are ignored.
		return false
	case p.reason != 0 && p.lastLog == nil:
		// The partition has never been ready for syncing. [Sync.mayHaveUncopied] handles that case.
		return false
	case e.reason == Synced && e.last.src == e.src:
		// If the source's offset lay beyond the copy's end, Lockstep has committed that end instead. The offset must be written again as
		// soon as the end may have moved.
		return e.dst.At < e.src.At && (p.reason != 0 || p.changedCycle > e.comparedCycle)
	case e.reason == ClientCommitted: // A client has committed on the destination, so a failover doesn't change the group's position.
		return false
	case e.reason == HasMembers && (e.clientCommitted || e.dst.At > e.src.At):
		// The group has moved to the destination: it has members there, and a client has committed there or the offset is ahead of the
		// source's. Members alone would not show that, because a switch or a failover may have left stale members behind.
		return false
	case e.src.At < 0 && (!e.isCopy || e.sourceUnknown()): // there is nothing to write or to delete
		return false
	case e.reason == EndBehind && e.src.At <= p.bounds.Position:
		// Only transaction markers lie between the copy's end and the source's offset.
		return false
	}
	return e.dst.At != e.src.At || e.dstReadFailed
}

// Summaries returns one summary of each group's offsets, for the verdict.
func (s *Sync) Summaries() []verdict.Group {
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
			if e.dst.At < 0 || e.part.lastSyncDone {
				again, lag = -1, -1
			}
			sum.Again = verdict.AddKnown(sum.Again, again)
			sum.Lag = verdict.AddKnown(sum.Lag, lag)
			if reason == Synced {
				reason = s.displayedReason(e)
			}
		}
		sum.State = reason.String()
		if !ledger.IsDrillTopic(name) {
			out = append(out, sum)
		}
	}
	return out
}
