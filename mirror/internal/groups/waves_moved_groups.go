package groups

import (
	"context"
	"slices"
)

// A group that has moved with another mirror of the same source belongs to the destination, even if it reads this mirror's topics. Its
// offsets on the source are out of date from then on, and will expire. So the group's offsets are not copied, compared or deleted.

func (s *Sync) currentMovedGroups() []string {
	if s.o.MovedGroups == nil {
		return nil
	}
	return s.o.MovedGroups()
}

func (s *Sync) hasMoved(group string) bool {
	moved := s.movedGroups.Load()
	return moved != nil && sortedContains(*moved, group)
}

func sortedContains(sorted []string, name string) bool {
	_, found := slices.BinarySearch(sorted, name)
	return found
}

// forgetMovedGroups forgets the groups that have moved to the destination with another mirror. It also schedules a read of all the source's
// groups, to find groups that have moved back. That read is costly, so forgetMovedGroups acts only if the set of moved groups has changed
// since the last call.
func (s *Sync) forgetMovedGroups() {
	now := s.currentMovedGroups()
	was := s.movedGroups.Load()
	switch {
	case was == nil && len(now) == 0:
		return // No group has moved so far.
	case was != nil && slices.Equal(*was, now):
		return // The set of moved groups is the same as at the last call.
	}

	s.movedGroups.Store(&now)
	s.plan.again = true
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, name := range now {
		if g := s.groups[name]; g != nil {
			for i := range g.entries {
				s.unmarkCopy(&g.entries[i])
			}
			g.entries = nil // The entries are cleared, because a batch of waiting offsets may still refer to the group.
		}
		delete(s.groups, name)
		delete(s.plan.watched, name)
		delete(s.hints, name)
		delete(s.ahead, name)
	}
	s.plan.sort()
}

// withoutMovedGroups removes the jobs of the groups that have moved with another mirror. The caller must hold s.writing.
func (s *Sync) withoutMovedGroups(jobs []commitJob) []commitJob {
	moved := s.currentMovedGroups()
	return slices.DeleteFunc(jobs, func(j commitJob) bool { return sortedContains(moved, j.g.name) })
}

// AwaitWrites returns when no commit or deletion is under way for any group that [Options.MovedGroups] listed before the call.
func (s *Sync) AwaitWrites(ctx context.Context) error {
	if err := s.writing.Acquire(ctx); err != nil {
		return err
	}
	s.writing.Release()
	return s.saveUnconfirmedCommits(ctx)
}
