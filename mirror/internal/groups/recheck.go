package groups

import (
	"context"
	"slices"
	"time"
)

// perRecheck is the time allotted to each offset that is in sync, so that at most 2,000 are compared with the destination per second. Each
// group is nevertheless compared once per interval.
const perRecheck = 10 * perItem

// recheck returns the groups to compare with the destination although their offsets on the source have not changed. This is needed because
// anybody may commit or delete offsets on the destination. A group is returned at once if ListGroups shows that it was deleted or has got
// members. The other groups take turns.
func (s *Sync) recheck(ctx context.Context) (names []string, err error) {
	now := s.now()
	if len(s.groups) == 0 || now.Sub(s.rechecked) < s.dstGroups.maxAge() {
		return nil, nil
	}
	if err := s.listDestinationSince(ctx, s.acceptedSince(false, s.dstGroups.maxAge())); err != nil {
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
		if !slices.ContainsFunc(g.entries, func(e offsetEntry) bool { return isMirrored(e.part) }) {
			continue
		}
		age := now.Sub(g.rechecked)
		// Translating a share group's offsets needs reads of the log, so a share group is compared only once per interval. budget limits
		// how many offsets one call picks for a comparison. Neither limit applies to a group that was deleted on the destination, or has
		// gained or lost its members.
		itsTurn := age >= turn && (!g.share || age >= s.o.Interval)
		due := budget > 0 && itsTurn
		if due || s.dstGroups.groups[name].active != g.members || s.vanished(g) {
			names = append(names, name)
			budget -= len(g.entries)
			g.rechecked = now
		}
	}
	return names, nil
}

// vanished reports whether the destination no longer lists a group that had an offset there.
func (s *Sync) vanished(g *groupState) bool {
	_, listed := s.dstGroups.groups[g.name]
	return !listed && slices.ContainsFunc(g.entries, func(e offsetEntry) bool { return e.dst.At >= 0 })
}
