package groups

import (
	"context"
	"slices"
	"time"
)

// perRecheck spaces out the comparisons of offsets that are in step, to 2,000 a second. Each group is still compared
// once in an interval.
const perRecheck = 10 * perItem

// recheck returns the groups to compare with the destination although the source has no news of them: anybody may
// delete or commit offsets there. A listing shows at once which groups were deleted or have got members, and the
// others take turns.
func (s *Sync) recheck(ctx context.Context) (names []string, err error) {
	now := s.now()
	if len(s.groups) == 0 || now.Sub(s.rechecked) < s.here.life() {
		return nil, nil
	}
	if err := s.listHereSince(ctx, s.acceptedSince(false, s.here.life())); err != nil {
		return nil, err
	}
	s.rechecked = now
	offsets := 0
	for _, g := range s.groups {
		offsets += len(g.entries)
	}
	turn := min(time.Duration(offsets)*perRecheck, s.o.Interval)
	budget := sweepBudget
	for name, g := range s.groups {
		if !slices.ContainsFunc(g.entries, func(e entry) bool { return mirrored(e.part) }) {
			continue
		}
		age := now.Sub(g.rechecked)
		// A share group's offsets are the broker's own, and translating them takes reads of the log. So it gets a turn only once in an
		// interval. budget bounds the offsets that one call takes in turn. A group that was deleted here, or has got or lost its members,
		// doesn't wait for either.
		itsTurn := age >= turn && (!g.share || age >= s.o.Interval)
		due := budget > 0 && itsTurn
		if due || s.here.groups[name].active != g.members || s.vanished(g) {
			names = append(names, name)
			budget -= len(g.entries)
			g.rechecked = now
		}
	}
	return names, nil
}

// vanished reports whether the destination no longer lists a group that had an offset there.
func (s *Sync) vanished(g *group) bool {
	_, listed := s.here.groups[g.name]
	return !listed && slices.ContainsFunc(g.entries, func(e entry) bool { return e.dst.At >= 0 })
}
