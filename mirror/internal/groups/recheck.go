package groups

import (
	"context"
	"slices"
	"time"
)

// perRecheck limits how often Lockstep checks that copied group offsets are unchanged on the destination: at most 2,000 offsets per second.
// The limit is exceeded if that is necessary to check each group once per Options.Interval.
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
		// A group is due if its turn has come and this call's budget of offsets is not used up. A share group's turn comes only once per
		// Options.Interval, because translating its offsets needs reads of the log. A group is always picked if it was deleted on the
		// destination, or has gained or lost its members.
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
