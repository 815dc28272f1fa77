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

// refusesUpgrades reports whether the cluster's migration policy forbids upgrading a classic group to the consumer protocol. It queries one
// broker. If the query fails, the result is false, and the switch itself detects a refusal.
func (c Destination) refusesUpgrades(ctx context.Context) bool {
	policy := strings.ToLower(ask.BrokerSetting(ctx, c.Client, policyKey))
	return policy == "downgrade" || policy == "disabled"
}

// upgradeAll converts seats from the classic group protocol to the consumer protocol (KIP-848), in the groups whose clients use KIP-848. It
// must run after the last change to the seats' assignments, because Lockstep can set assignments only in a classic group.
func (m *Mover) upgradeAll(ctx context.Context) error {
	var topics []string
	for _, s := range m.allGroups() {
		if s != nil && s.plan.Upgrade != nil {
			topics = append(topics, s.plan.Upgrade.Topics()...)
		}
	}
	each := func(f func(*seatedGroup) error) error {
		return m.eachSeated(ctx, func(p *seats.Plan) bool { return p.Upgrade != nil }, func(s *seatedGroup) error {
			err := f(s)
			if why := permanentError(err); why != nil {
				return m.removeSeats(ctx, s.plan.Group, s.ids, why)
			}
			return err
		})
	}
	if err := each(func(s *seatedGroup) error { return m.upgrade(ctx, s) }); err != nil || len(topics) == 0 {
		return err
	}
	// The coordinator doesn't rebalance for partitions that already existed when the seats changed to the consumer protocol. So the
	// subscribed topics' partitions are counted now, to find any that no seat owns. The coordinator itself detects the partitions that are
	// added later.
	var now *ask.Snapshot
	if err := retry(ctx, func(ctx context.Context) (err error) {
		now, err = ask.Topics(ctx, m.To.Client, slices.Compact(slices.Sorted(slices.Values(topics)))...)
		return err
	}); err != nil {
		return err
	}
	return each(func(s *seatedGroup) error {
		for _, q := range s.plan.FinalHeartbeats(s.ids, func(topic string) int { return len(now.Topics[topic].Partitions) }) {
			if _, err := m.to.heartbeat(ctx, clientid.Main, q); err != nil && !errors.Is(err, kerr.UnknownMemberID) {
				// UNKNOWN_MEMBER_ID is ignored. It occurs when a heartbeat that leaves the group is sent twice.
				return err
			}
		}
		return nil
	})
}

func (m *Mover) upgrade(ctx context.Context, s *seatedGroup) error {
	var all errgroup.Group
	var maybeReassigned atomic.Bool
	for i, member := range s.plan.Members {
		all.Go(func() error {
			epoch, err := m.to.heartbeat(ctx, member.Client, s.plan.UpgradeHeartbeat(i, s.ids[i]))
			switch {
			case errors.Is(err, kerr.GroupIDNotFound):
				return errNoUpgrade
			case err != nil && !errors.Is(err, kerr.UnreleasedInstanceID):
				// All errors are returned except UNRELEASED_INSTANCE_ID. That error is harmless: it occurs when the heartbeat is retried
				// after a lost response.
				return err
			case epoch != s.generation: // Kafka 4.0 runs its assignor at an upgrade
				maybeReassigned.Store(true)
			}
			return nil
		})
	}
	if err := all.Wait(); err != nil || !maybeReassigned.Load() {
		return err
	}
	var g seats.ConsumerGroup
	if err := retry(ctx, func(ctx context.Context) (err error) {
		g, err = m.to.describeUpgraded(ctx, s.plan.Group)
		return err
	}); err != nil {
		return err
	}
	mapping, kept := s.plan.VerifyUpgrade(s.ids, g)
	if !kept {
		return errReassigned
	}
	n := m.newGroupNote(s.plan.Group)
	n.Mapping = mapping
	n.Sealed = true
	return m.To.Writer.PutNotes(ctx, n.Note())
}

// heartbeat sends a ConsumerGroupHeartbeat, and retries until the coordinator accepts or finally refuses it.
func (c *coordinatorClient) heartbeat(ctx context.Context, client string, q *kmsg.ConsumerGroupHeartbeatRequest) (epoch int32, err error) {
	err = retry(ctx, func(ctx context.Context) error {
		a, err := request(ctx, c, q.Group, client, q, func(a *kmsg.ConsumerGroupHeartbeatResponse) int16 { return a.ErrorCode })
		if err == nil {
			epoch = a.MemberEpoch
		}
		return err
	})
	return epoch, err
}

// describeUpgraded sends ConsumerGroupDescribe for a group. The result has no members if the group doesn't use the consumer protocol.
func (c *coordinatorClient) describeUpgraded(ctx context.Context, group string) (g seats.ConsumerGroup, _ error) {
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

func (c *coordinatorClient) upgradedMembers(ctx context.Context, group string) (ids []string, _ error) {
	g, err := c.describeUpgraded(ctx, group)
	for _, m := range g.Members {
		ids = append(ids, m.MemberID)
	}
	return ids, err
}
