package groups

import (
	"context"
	"slices"
)

// A group that has moved with another mirror of the same source belongs to the destination, although it may read this mirror's
// topics. The source's offsets are out of date from then on, and will expire. So nothing of it is copied, compared or deleted.

func (s *Sync) left() []string {
	if s.o.Left == nil {
		return nil
	}
	return s.o.Left()
}

func (s *Sync) hasLeft(group string) bool {
	left := s.departed.Load()
	return left != nil && among(*left, group)
}

func among(sorted []string, name string) bool {
	_, found := slices.BinarySearch(sorted, name)
	return found
}

// letLeave forgets the groups that have left, that is, moved with another mirror, and looks for those that are back. departed has those
// of the last call, and is nil until any has left. Only a change is acted on, because it has all the source's groups read again.
func (s *Sync) letLeave() {
	now := s.left()
	was := s.departed.Load()
	switch {
	case was == nil && len(now) == 0:
		return // No group has left so far.
	case was != nil && slices.Equal(*was, now):
		return // The same groups have left as at the last call.
	}

	s.departed.Store(&now)
	s.plan.again = true
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, name := range now {
		if g := s.groups[name]; g != nil {
			for i := range g.entries {
				s.letGo(&g.entries[i])
			}
			g.entries = nil // a round of the gate may still have it
		}
		delete(s.groups, name)
		delete(s.plan.watched, name)
		delete(s.hints, name)
		delete(s.ahead, name)
	}
	s.plan.sort()
}

// staying returns the jobs of the groups that have not left. The caller must have the turn to write.
func (s *Sync) staying(jobs []job) []job {
	left := s.left()
	return slices.DeleteFunc(jobs, func(j job) bool { return among(left, j.g.name) })
}

// Settle returns when no commit or deletion is under way for a group that [Options.Left] named before the call.
func (s *Sync) Settle(ctx context.Context) error {
	if err := s.writing.Take(ctx); err != nil {
		return err
	}
	s.writing.End()
	return s.tellDoubts(ctx)
}
