package seating

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/groups/groupmove"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/members/seatnote"
	"github.com/lockstep-kafka/lockstep/internal/members/seats"
)

// Source is the cluster that the groups leave.
type Source struct {
	Client *kgo.Client
	Book   seatnote.Book
	// Topic and Group report whether the other cluster has a copy of a topic, or of a group's offsets.
	Topic, Group func(name string) bool
	// Unable says why no group can get seats. It is empty if they can.
	Unable string
}

func ofClients(group string) bool { return group != ledger.Group && !ledger.IsDrillTopic(group) }

// matters reports whether a group is taken for one of the fronts' clients, even if no front has heard of it.
func (s Source) matters(g groupmove.Group) bool {
	return s.Group(g.Name) && (!g.Consumes() || g.MayRead(s.Topic))
}

// occupied reports whether a group on the other cluster has members of its own. Those that have moved here may still be listed there.
func (s Source) occupied(there groupmove.Group, seated []string) bool {
	came := s.Book.Chart(there.Name)
	return there.Denied() || slices.ContainsFunc(there.Members, func(id string) bool {
		return !came.Replaces(id) && !slices.Contains(seated, id)
	})
}

// seatable reports whether a group is of a kind that can get seats.
func seatable(g groupmove.Group) bool {
	switch g.Kind {
	case groupmove.Classic:
		return true
	case groupmove.Consumer:
		// The group has group.protocol=consumer. Denied means that the brokers tell nothing about it, as when Lockstep may not describe a
		// topic that it reads. Unfit names what else rules seats out, such as a mix with classic members.
		return !g.Denied() && seats.Unfit(g.Consumer) == ""
	}
	return false
}

// why says why a group's members will join again in any case, or is empty.
func (s Source) why(g groupmove.Group) string {
	if g.Denied() {
		return seats.Denied
	}
	switch g.Kind {
	case groupmove.Classic:
		if s.Unable == "" && seats.RejoinsByHabit(g.Classic) {
			return seats.ByHabit
		}
		return s.Unable
	case groupmove.Consumer:
		return cmp.Or(s.Unable, seats.Unfit(g.Consumer))
	case groupmove.Share:
		return "no share consumer can"
	}
	return "they have group.protocol=" + string(g.Kind)
}

// fates says what would happen to some groups without their members.
func (s Source) fates(ctx context.Context, groups []groupmove.Group) (map[string]seats.Fate, error) {
	var lacking map[string]bool
	err := persist(ctx, func(ctx context.Context) (err error) {
		lacking, err = groupmove.LackOffsets(ctx, s.Client, groups, s.Topic)
		return err
	})
	fates := map[string]seats.Fate{}
	for _, g := range groups {
		fates[g.Name] = fateOf(g, lacking[g.Name])
	}
	return fates, err
}

func fateOf(g groupmove.Group, lacksOffset bool) seats.Fate {
	switch {
	case g.Kind == groupmove.Share:
		return seats.Redelivers
	case !g.Consumes():
		return seats.Rejoins
	case !lacksOffset:
		return seats.Repeats
	case g.Kind == groupmove.Streams, seats.OfStreams(g.Classic):
		return seats.Rewinds
	}
	return seats.Skips
}

// Forecast says what a switch would do to the running groups.
type Forecast struct {
	Moving    int // groups that take their members along
	Evictions []seats.Eviction
	Skipping  []string // the sorted groups that may skip records at a failover, where all are evicted
}

// Forecast changes nothing on either cluster.
func (s Source) Forecast(ctx context.Context, to Cluster, moves func(group string) bool) (f Forecast, _ error) {
	groups, err := groupmove.ActiveGroups(ctx, s.Client, func(name string) bool { return ofClients(name) && s.Group(name) && moves(name) })
	if err != nil {
		return f, err
	}
	groups = slices.DeleteFunc(groups, func(g groupmove.Group) bool { return !s.matters(g) })
	fates, err := s.fates(ctx, groups)
	upgraded := func(g groupmove.Group) bool { return g.Kind == groupmove.Consumer && s.why(g) == "" }
	refuses := slices.ContainsFunc(groups, upgraded) && to.refusesUpgrades(ctx)
	for _, g := range groups {
		why := s.why(g)
		if refuses && upgraded(g) {
			why = errNoUpgrade.Error()
		}
		if why != "" {
			f.Evictions = append(f.Evictions, seats.Eviction{Group: g.Name, Why: why, Fate: fates[g.Name]})
		} else {
			f.Moving++
		}
		if fates[g.Name] == seats.Skips && !g.Denied() {
			f.Skipping = append(f.Skipping, g.Name)
		}
	}
	return f, err
}

// Evictions returns the groups of a look whose members will join again. Those of which no front has heard are apart, because their members
// have ended or use the brokers' own address.
func (m *Move) Evictions(
	ctx context.Context,
	l *Look,
	moves func(group string) bool,
) (evicted []seats.Eviction, unheard []string, _ error) {
	var groups []groupmove.Group
	for _, g := range l.from {
		e := seats.Eviction{Group: g.Name, Why: m.From.why(g)}
		failure := m.failed[g.Name]
		switch {
		case !moves(g.Name):
			continue // The group's clients stay where they are, so the switch evicts none of them.
		case m.Has(g.Name) && e.Why == "":
			continue // Its members have seats, and keep their partitions.
		case !m.From.matters(g):
			continue // The mirror doesn't select the group, or the group reads none of the mirror's topics.
		case errors.Is(failure, seats.ErrUnheard) && !m.partial:
			if g.Kind == groupmove.Consumer || seats.Stable(g.Classic) { // otherwise it is just starting, and its members join the other cluster instead
				unheard = append(unheard, g.Name)
			}
			continue
		case failure != nil:
			e.Why = failure.Error()
		}
		groups = append(groups, g)
		evicted = append(evicted, e)
	}
	fates, err := m.From.fates(ctx, groups)
	for i := range evicted {
		evicted[i].Fate = fates[evicted[i].Group]
	}
	return evicted, unheard, err
}
