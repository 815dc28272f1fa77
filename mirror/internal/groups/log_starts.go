package groups

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
)

// An application that deletes its input, as Kafka Streams does, has produced its output first. So a new log start offset on the source
// means the same as a commit. Lockstep holds a commit back until the group's output is mirrored (the commit barrier). If the copy applied
// the new log start at once, the group's offset would be raised to it too early. A new log start therefore waits together with the commits.

// blockStarts makes the source's new log start offsets wait together with the newest group offsets, until all partitions have caught up.
func (s *Sync) blockStarts(x syncPass) {
	for _, p := range s.activeParts() {
		if !x.scope(p) || p.bounds.NextStart == p.blockedStart {
			continue
		}
		p.blockedStart = p.bounds.NextStart
		if p.blockedStart > 0 {
			r := s.barrier.openRound(s.now())
			r.starts[p] = p.blockedStart
			r.uncheckedAt = s.now()
		}
	}
}

// releaseStarts advances the copies' log starts to the source's log start offsets that wait in r. It handles only the partitions for which
// selects returns true. The caller must not hold mu.
func (s *Sync) releaseStarts(r *barrierRound, selects func(p *Partition, start int64) bool) {
	for p, start := range r.starts {
		if !selects(p, start) {
			continue
		}
		delete(r.starts, p)
		start = min(start, p.blockedStart)
		if start == 0 || p.dropped { // The source's log start has fallen, or no longer applies to this partition.
			continue
		}
		s.o.AdvanceStart(p.Key, start)
		if start == p.blockedStart {
			p.blockedStart = 0
		}
	}
}

// releaseUnreadStarts applies a waiting log start offset to the copy at once if no group has an offset in its partition. To be sure of
// that, Lockstep must first have read all commits up to the time at which it learned of the log start.
func (s *Sync) releaseUnreadStarts() {
	var read partSet
	for _, r := range s.barrier.rounds {
		switch {
		case r.uncheckedAt.IsZero():
			continue // All log starts of this round have been checked.
		case s.contact.readUntil.Before(r.uncheckedAt):
			continue // The source's commits have been read only up to a time before the round's newest log start was added.
		case s.plan.done != s.plan.cycle:
			continue // A read of all the source's groups is under way, and may find an offset.
		case s.plan.mayMissCommits(), s.feed.gap.Load():
			continue // Commits may have been missed. Only the next read of all groups will find them.
		}

		if read == nil {
			read = partSet{}
			for _, g := range s.groups {
				for i := range g.entries {
					read[g.entries[i].part] = true
				}
			}
		}
		r.uncheckedAt = time.Time{}
		s.releaseStarts(r, func(p *Partition, _ int64) bool { return p.beganCycle <= s.plan.done && !read[p] })
	}
	if !slices.ContainsFunc(s.barrier.rounds, (*barrierRound).nonEmpty) {
		s.barrier.rounds = nil
	}
}

// overtakes reports whether the source's new log start offset lies above all that is mirrored. The partition's mirroring then halts until
// that log start is applied to the copy.
func overtakes(p *Partition, start int64) bool { return start > p.bounds.Position }

// readSourceStarts reads the source's log start offsets of the partitions that the parameter need lists. It does so only if the mirroring
// of one of this instance's partitions is halted, because a new log start has not been applied yet.
func (s *Sync) readSourceStarts(ctx context.Context, need requiredEnds) {
	s.barrier.sourceStarts = nil
	for _, r := range s.barrier.rounds {
		for p, start := range r.starts {
			if overtakes(p, start) && len(need) > 0 {
				s.barrier.sourceStarts = s.src.listOffsets(ctx, slices.Collect(maps.Keys(need)), earliest)
				return
			}
		}
	}
}

// onlyOvertaken reports whether all partitions in n are halted, in whichever instance. A partition is halted if the source's log start lies
// above all that is mirrored. The new log start is applied only when the other partitions have caught up, so halted partitions would wait
// for each other for ever. Paused partitions are ignored, because they must not halt the mirroring of other partitions.
func (b *commitBarrier) onlyOvertaken(n requiredEnds, progress map[partkey.Key]CopyProgress) bool {
	for k := range n {
		if start, known := b.sourceStarts[k]; progress[k].State != Paused && (!known || progress[k].Copied >= start.offset) {
			return false
		}
	}
	return true
}

// readAdvancedStarts returns the source's log start offsets that have advanced, for partitions that are being failed over. The mirror's
// last fetch may have missed that records were deleted just before the failover.
func (s *Sync) readAdvancedStarts(ctx context.Context, parts partSet) map[*Partition]int64 {
	var keys []partkey.Key
	for p := range parts {
		if p.bounds.WasFetching {
			keys = append(keys, p.Key)
		}
	}
	starts := s.src.listOffsets(ctx, keys, earliest)
	var moved []*Partition
	for p := range parts {
		if starts[p.Key].offset > max(p.bounds.Start, p.bounds.NextStart) {
			moved = append(moved, p)
		}
	}
	same, _ := sameTopics(ctx, s.src.cl, moved) // After an error, the log starts stay as they are.
	out := map[*Partition]int64{}
	for _, p := range moved {
		if same[p.Topic] {
			out[p] = starts[p.Key].offset
		}
	}
	return out
}

func (s *Sync) setNextStarts(starts map[*Partition]int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for p, start := range starts {
		p.bounds.NextStart = start
	}
}
