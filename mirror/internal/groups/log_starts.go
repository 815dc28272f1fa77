package groups

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
)

// This file delays the source's new log start offsets. Kafka Streams and similar applications delete their input once they have written
// their output. Suppose that the copy's log start advanced before that output was mirrored. After a failover, the application would lack
// the output, and could not read the input again. So a new log start waits like a group's commit, until all partitions have caught up with
// the source.

// blockStarts queues the source's new log start offsets together with the newest group offsets. Both are applied on the destination only
// when all partitions have caught up with the source.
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

// releaseStarts applies delayed log start offsets from the source to the copies. r is the set of offsets in which they have waited for the
// mirror to catch up. Only the partitions for which selects returns true are handled. The caller must not hold mu.
func (s *Sync) releaseStarts(r *barrierRound, selects func(p *Partition, start int64) bool) {
	for p, start := range r.starts {
		if !selects(p, start) {
			continue
		}
		delete(r.starts, p)
		start = min(start, p.blockedStart)
		if start == 0 || p.dropped { // The queued log start has been withdrawn, or the partition has moved to another instance.
			continue
		}
		s.o.AdvanceStart(p.Key, start)
		if start == p.blockedStart {
			p.blockedStart = 0
		}
	}
}

// releaseUnreadStarts applies the source's new log start offset to a copy at once if no group has an offset in that partition. Normally a
// new log start waits until the whole mirror has caught up. To be sure that no group has an offset, Lockstep must first have read all
// commits up to the time at which it learned of the log start.
func (s *Sync) releaseUnreadStarts() {
	var read partSet
	for _, r := range s.barrier.rounds {
		switch {
		case r.uncheckedAt.IsZero():
			continue // An earlier call has already examined all log starts in r.
		case s.contact.readUntil.Before(r.uncheckedAt):
			// A group may have committed just before the newest log start was added to r, and that commit may not have been read yet.
			continue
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

// overtakes reports whether the source's new log start offset lies beyond the next offset to mirror. The source has then deleted the
// records that the mirror needs next. So the partition's mirroring halts until that log start is applied to the copy.
func overtakes(p *Partition, start int64) bool { return start > p.bounds.Position }

// readSourceStarts reads the source's log start offsets of the partitions in need. They show which partitions are halted: a partition can't
// be mirrored further while the source's log start lies beyond the end of its copy. The request is sent only if one of this instance's own
// partitions is halted in that way.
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

// onlyOvertaken detects a deadlock among the lagging partitions in n, whichever instance mirrors them. If the source's log start lies
// beyond the end of a copy, the partition halts until that log start is applied. But a log start is applied only when all lagging
// partitions have caught up. So onlyOvertaken returns true if all partitions in n are halted. Paused partitions are ignored, because they
// must not halt the mirroring of other partitions.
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
