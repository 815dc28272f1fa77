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

// Source gives access to the cluster that the consumer groups leave in a switch. It is used to describe the running groups, and to find out
// which of them can get seats.
type Source struct {
	Client *kgo.Client
	Notes  seatnote.Reader
	// CopiesTopic reports whether the other cluster has a copy of a topic. CopiesGroup reports whether it has a copy of a group's offsets.
	CopiesTopic, CopiesGroup func(name string) bool
	// NoSeatsReason says why no group at all can get seats. It is empty if seats are possible.
	NoSeatsReason string
}

func isClientGroup(group string) bool { return group != ledger.Group && !ledger.IsDrillTopic(group) }

// isAffected reports whether a switch is assumed to affect a group, even if no front has seen the group's members. It is true if the mirror
// copies the group's offsets and the group may be reading a mirrored topic. For a group that doesn't consist of consumers, the first
// condition is enough.
func (s Source) isAffected(g groupmove.Group) bool {
	return s.CopiesGroup(g.Name) && (!g.Consumes() || g.MayRead(s.CopiesTopic))
}

// hasOtherMembers reports whether a group on the destination has members other than Lockstep's seats. The parameter seated lists the seats'
// member ids. The result is also true if the brokers refuse to describe the group.
//
// The destination may still list members that an earlier switch has moved to the source. These members no longer use the destination, so
// they are ignored.
func (s Source) hasOtherMembers(onDestination groupmove.Group, seated []string) bool {
	localSeats := s.Notes.Seats(onDestination.Name)
	return onDestination.Denied() || slices.ContainsFunc(onDestination.Members, func(id string) bool {
		return !localSeats.HasSeatFor(id) && !slices.Contains(seated, id)
	})
}

// seatable reports whether a group is of a kind that can get seats.
func seatable(g groupmove.Group) bool {
	switch g.Kind {
	case groupmove.Classic:
		return true
	case groupmove.Consumer:
		// The group has group.protocol=consumer. Denied means that the brokers refuse to describe the group, for example because Lockstep
		// may not describe a topic that the group reads. NoSeatsReason checks the other obstacles, such as a mix with classic members.
		return !g.Denied() && seats.NoSeatsReason(g.Consumer) == ""
	}
	return false
}

// rejoinReason returns the reason why a group's members can't keep their partitions through a switch and must join again, or "" if there is
// none.
func (s Source) rejoinReason(g groupmove.Group) string {
	if g.Denied() {
		return seats.ReasonDenied
	}
	switch g.Kind {
	case groupmove.Classic:
		if s.NoSeatsReason == "" && seats.AlwaysRejoins(g.Classic) {
			return seats.ReasonAlwaysRejoins
		}
		return s.NoSeatsReason
	case groupmove.Consumer:
		return cmp.Or(s.NoSeatsReason, seats.NoSeatsReason(g.Consumer))
	case groupmove.Share:
		return "no share consumer can"
	}
	return "they have group.protocol=" + string(g.Kind)
}

// evictionEffects returns, for each group, what would happen to its members if the switch evicted them.
func (s Source) evictionEffects(ctx context.Context, groups []groupmove.Group) (map[string]seats.Effect, error) {
	var lacking map[string]bool
	err := retry(ctx, func(ctx context.Context) (err error) {
		lacking, err = groupmove.LackOffsets(ctx, s.Client, groups, s.CopiesTopic)
		return err
	})
	effects := map[string]seats.Effect{}
	for _, g := range groups {
		effects[g.Name] = evictionEffect(g, lacking[g.Name])
	}
	return effects, err
}

func evictionEffect(g groupmove.Group, lacksOffset bool) seats.Effect {
	switch {
	case g.Kind == groupmove.Share:
		return seats.Redelivers
	case !g.Consumes():
		return seats.Rejoins
	case !lacksOffset:
		return seats.Repeats
	case g.Kind == groupmove.Streams, seats.IsStreamsGroup(g.Classic):
		return seats.Rewinds
	}
	return seats.Skips
}

// Forecast is a prediction of what a switch would do to the running consumer groups: how many keep their members, and which are evicted.
type Forecast struct {
	Moving    int // the number of groups whose members keep their partitions
	Evictions []seats.Eviction
	// Skipping lists, in sorted order, the groups that may skip records if the clients are moved by a failover instead of a planned switch.
	// These groups have no committed offset for some partition. A failover makes their members join again, and auto.offset.reset then
	// decides where they resume.
	Skipping []string
}

// Forecast predicts what a switch would do to the groups that moves selects. It changes nothing on either cluster.
func (s Source) Forecast(ctx context.Context, to Destination, moves func(group string) bool) (f Forecast, _ error) {
	groups, err := groupmove.ActiveGroups(ctx, s.Client, func(name string) bool {
		return isClientGroup(name) && s.CopiesGroup(name) && moves(name)
	})
	if err != nil {
		return f, err
	}
	groups = slices.DeleteFunc(groups, func(g groupmove.Group) bool { return !s.isAffected(g) })
	effects, err := s.evictionEffects(ctx, groups)
	upgraded := func(g groupmove.Group) bool { return g.Kind == groupmove.Consumer && s.rejoinReason(g) == "" }
	refuses := slices.ContainsFunc(groups, upgraded) && to.refusesUpgrades(ctx)
	for _, g := range groups {
		why := s.rejoinReason(g)
		if refuses && upgraded(g) {
			why = errNoUpgrade.Error()
		}
		if why != "" {
			f.Evictions = append(f.Evictions, seats.Eviction{Group: g.Name, Reason: why, Effect: effects[g.Name]})
		} else {
			f.Moving++
		}
		if effects[g.Name] == seats.Skips && !g.Denied() {
			f.Skipping = append(f.Skipping, g.Name)
		}
	}
	return f, err
}

// Evictions returns the groups in l whose members will have to join again after the switch. If no front has seen a group's members, the
// group is returned in unseen instead. Such members have either shut down or connect directly to the brokers.
func (m *Mover) Evictions(
	ctx context.Context,
	l *GroupSnapshot,
	moves func(group string) bool,
) (evicted []seats.Eviction, unseen []string, _ error) {
	var groups []groupmove.Group
	for _, g := range l.from {
		e := seats.Eviction{Group: g.Name, Reason: m.From.rejoinReason(g)}
		failure := m.failed[g.Name]
		switch {
		case !moves(g.Name):
			continue // The group's clients stay where they are, so the switch evicts none of them.
		case m.Has(g.Name) && e.Reason == "":
			continue // The group's members have seats, and keep their partitions.
		case !m.From.isAffected(g):
			continue // The mirror doesn't select the group, or the group reads none of the mirror's topics.
		case errors.Is(failure, seats.ErrMembersUnseen) && !m.partial:
			if g.Kind == groupmove.Consumer || seats.Stable(g.Classic) {
				// Only a group that is really running is reported. A classic group that no front has seen and that is still rebalancing is
				// just starting up. Its members will simply join on the other cluster.
				unseen = append(unseen, g.Name)
			}
			continue
		case failure != nil:
			e.Reason = failure.Error()
		}
		groups = append(groups, g)
		evicted = append(evicted, e)
	}
	effects, err := m.From.evictionEffects(ctx, groups)
	for i := range evicted {
		evicted[i].Effect = effects[evicted[i].Group]
	}
	return evicted, unseen, err
}
