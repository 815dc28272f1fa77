package seating

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/clientid"
	"github.com/lockstep-kafka/lockstep/internal/members/seats"
)

const policyKey = "group.consumer.migration.policy"

var (
	errNoUpgrade  = errors.New("the other cluster needs " + policyKey + "=bidirectional or upgrade")
	errReassigned = errors.New("the other cluster has assigned their partitions anew")
)

// refusesUpgrades asks one broker. If that doesn't tell, the switch finds out.
func (c Cluster) refusesUpgrades(ctx context.Context) bool {
	policy := strings.ToLower(ask.BrokerSetting(ctx, c.Client, policyKey))
	return policy == "downgrade" || policy == "disabled"
}

// upgradeAll gives the groups of the consumer protocol that protocol. Their seats can't follow a change afterwards.
func (m *Move) upgradeAll(ctx context.Context) error {
	var topics []string
	for _, s := range m.all() {
		if s != nil && s.plan.Upgrade != nil {
			topics = append(topics, s.plan.Upgrade.Topics()...)
		}
	}
	each := func(f func(*seated) error) error {
		return m.eachSeated(ctx, func(p *seats.Plan) bool { return p.Upgrade != nil }, func(s *seated) error {
			err := f(s)
			if why := forGood(err); why != nil {
				return m.unseat(ctx, s.plan.Group, s.ids, why)
			}
			return err
		})
	}
	if err := each(func(s *seated) error { return m.upgrade(ctx, s) }); err != nil || len(topics) == 0 {
		return err
	}
	// A coordinator notices by itself the partitions that are added after the upgrade.
	var now *ask.Picture
	if err := persist(ctx, func(ctx context.Context) (err error) {
		now, err = ask.Topics(ctx, m.To.Client, slices.Compact(slices.Sorted(slices.Values(topics)))...)
		return err
	}); err != nil {
		return err
	}
	return each(func(s *seated) error {
		for _, q := range s.plan.Last(s.ids, func(topic string) int { return len(now.Topics[topic].Partitions) }) {
			if _, err := m.to.heartbeat(ctx, clientid.Main, q); err != nil && !errors.Is(err, kerr.UnknownMemberID) { // it has left twice
				return err
			}
		}
		return nil
	})
}

func (m *Move) upgrade(ctx context.Context, s *seated) error {
	var all errgroup.Group
	var unsure atomic.Bool
	for i, member := range s.plan.Members {
		all.Go(func() error {
			epoch, err := m.to.heartbeat(ctx, member.Client, s.plan.Replace(i, s.ids[i]))
			switch {
			case errors.Is(err, kerr.GroupIDNotFound):
				return errNoUpgrade
			case err != nil && !errors.Is(err, kerr.UnreleasedInstanceID): // that follows an answer that was lost
				return err
			case epoch != s.generation: // Kafka 4.0 runs its assignor at an upgrade
				unsure.Store(true)
			}
			return nil
		})
	}
	if err := all.Wait(); err != nil || !unsure.Load() {
		return err
	}
	var g seats.ConsumerGroup
	if err := persist(ctx, func(ctx context.Context) (err error) {
		g, err = m.to.describeUpgraded(ctx, s.plan.Group)
		return err
	}); err != nil {
		return err
	}
	chart, kept := s.plan.Kept(s.ids, g)
	if !kept {
		return errReassigned
	}
	n := m.note(s.plan.Group)
	n.Chart = chart
	n.Sealed = true
	return m.To.Writer.PutNotes(ctx, n.Note())
}

// heartbeat repeats one until the coordinator has decided.
func (c *coordinators) heartbeat(ctx context.Context, client string, q *kmsg.ConsumerGroupHeartbeatRequest) (epoch int32, err error) {
	err = persist(ctx, func(ctx context.Context) error {
		a, err := request(ctx, c, q.Group, client, q, func(a *kmsg.ConsumerGroupHeartbeatResponse) int16 { return a.ErrorCode })
		if err == nil {
			epoch = a.MemberEpoch
		}
		return err
	})
	return epoch, err
}

// describeUpgraded returns no members for a group that doesn't have the consumer protocol.
func (c *coordinators) describeUpgraded(ctx context.Context, group string) (g seats.ConsumerGroup, _ error) {
	_, err := request(ctx, c, group, clientid.Main, &kmsg.ConsumerGroupDescribeRequest{Groups: []string{group}},
		func(a *kmsg.ConsumerGroupDescribeResponse) int16 {
			if len(a.Groups) != 1 {
				return kerr.UnknownServerError.Code
			}
			g = a.Groups[0]
			return g.ErrorCode
		})
	if errors.Is(err, kerr.GroupIDNotFound) {
		err = nil
	}
	return g, err
}

func (c *coordinators) upgradedMembers(ctx context.Context, group string) (ids []string, _ error) {
	g, err := c.describeUpgraded(ctx, group)
	for _, m := range g.Members {
		ids = append(ids, m.MemberID)
	}
	return ids, err
}
