package groups

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
)

// An application that deletes its input, as Kafka Streams does, has written the output first. So a new log start says
// the same as a commit, and an offset that is held would be raised to it. It therefore waits in s.gate, which holds commits back until
// that output is mirrored. A round holds the commits and log starts that wait together.

// holdStarts adds the log starts that the partitions have newly heard to the newest round.
func (s *Sync) holdStarts(x pass) {
	for _, p := range s.unsettled() {
		if !x.scope(p) || p.bounds.NextStart == p.heldStart {
			continue
		}
		p.heldStart = p.bounds.NextStart
		if p.heldStart > 0 {
			r := s.gate.newest(s.now())
			r.starts[p] = p.heldStart
			r.unscreened = s.now()
		}
	}
}

// passStarts lets through those log starts of a round that keep selects. mu is not held.
func (s *Sync) passStarts(r *round, keep func(p *Part, start int64) bool) {
	for p, start := range r.starts {
		if !keep(p, start) {
			continue
		}
		delete(r.starts, p)
		start = min(start, p.heldStart)
		if start == 0 || p.gone { // the source's start has fallen, or no longer counts
			continue
		}
		s.o.PassStart(p.Key, start)
		if start == p.heldStart {
			p.heldStart = 0
		}
	}
}

// passUnread lets a log start through at once if no group has an offset in its partition. That is known when all commits
// from before the start was heard have been read. A round's unscreened is when it got its newest start that has yet to be checked here.
func (s *Sync) passUnread() {
	var read partSet
	for _, r := range s.gate.rounds {
		switch {
		case r.unscreened.IsZero():
			continue // All log starts of this round have been checked.
		case s.contact.heard.Before(r.unscreened):
			continue // The source's commits have been read only up to a time before that start.
		case s.plan.done != s.plan.cycle:
			continue // A read of all the source's groups is under way, and may find an offset.
		case s.plan.misses(), s.feed.gap.Load():
			continue // Commits may have been missed, which only the next read of all groups will find.
		}

		if read == nil {
			read = partSet{}
			for _, g := range s.groups {
				for i := range g.entries {
					read[g.entries[i].part] = true
				}
			}
		}
		r.unscreened = time.Time{}
		s.passStarts(r, func(p *Part, _ int64) bool { return p.began <= s.plan.done && !read[p] })
	}
	if !slices.ContainsFunc(s.gate.rounds, (*round).holds) {
		s.gate.rounds = nil
	}
}

// overtakes reports whether a log start lies above what is mirrored, so that the partition stands still until it passes.
func overtakes(p *Part, start int64) bool { return start > p.bounds.Position }

// findOvertaken asks the source where the needed partitions start, if a partition here stands still for the gate.
func (s *Sync) findOvertaken(ctx context.Context, need needs) {
	s.gate.sourceStarts = nil
	for _, r := range s.gate.rounds {
		for p, start := range r.starts {
			if overtakes(p, start) && len(need) > 0 {
				s.gate.sourceStarts = s.src.listOffsets(ctx, slices.Collect(maps.Keys(need)), earliest)
				return
			}
		}
	}
}

// onlyOvertaken reports whether all partitions that a round needs stand still for the gate themselves, in whichever
// instance. They would wait for each other. A paused partition doesn't count, because it must not stop the copy of others.
func (t *offsetGate) onlyOvertaken(n needs, reach map[partkey.Key]Reach) bool {
	for k := range n {
		if start, told := t.sourceStarts[k]; reach[k].Motion != Paused && (!told || reach[k].InHand >= start.offset) {
			return false
		}
	}
	return true
}

// askStarts returns the log starts of stopping partitions that have moved. The last fetch may not have told of records that
// were deleted just before the stop.
func (s *Sync) askStarts(ctx context.Context, parts partSet) map[*Part]int64 {
	var keys []partkey.Key
	for p := range parts {
		if p.bounds.Following {
			keys = append(keys, p.Key)
		}
	}
	starts := s.src.listOffsets(ctx, keys, earliest)
	var moved []*Part
	for p := range parts {
		if starts[p.Key].offset > max(p.bounds.Start, p.bounds.NextStart) {
			moved = append(moved, p)
		}
	}
	same, _ := sameTopics(ctx, s.src.cl, moved) // without an answer the starts stay
	out := map[*Part]int64{}
	for _, p := range moved {
		if same[p.Topic] {
			out[p] = starts[p.Key].offset
		}
	}
	return out
}

func (s *Sync) takeStarts(starts map[*Part]int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for p, start := range starts {
		p.bounds.NextStart = start
	}
}
