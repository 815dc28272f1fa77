package groups

import (
	"context"
	"slices"
)

// currentMovedGroups returns the groups that the switch of another wave or mirror has moved from this source to the destination. Such a
// group may also read this mirror's topics. But its offsets on the source are out of date from then on, and will expire. So they are not
// copied, compared or deleted.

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

// forgetMovedGroups stops syncing the groups that the switch of another wave or mirror has moved to the destination. It also schedules a
// read of all the source's groups, to find groups that have moved back. That read is costly, so forgetMovedGroups acts only if the set of
// moved groups has changed since the last call.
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
			// The queue of offsets that are not copied yet may still point to g. Without entries, those offsets are ignored when they leave
			// the queue.
			g.entries = nil
		}
		delete(s.groups, name)
		delete(s.plan.watched, name)
		delete(s.hints, name)
		delete(s.ahead, name)
	}
	s.plan.sort()
}

// withoutMovedGroups filters a list of planned commits and deletions. It drops those of the groups that the switch of another wave or
// mirror has moved to the destination. The caller must hold s.writing.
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
