package seating

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/clientid"
	"github.com/lockstep-kafka/lockstep/internal/members/seats"
)

// seatedGroup describes a consumer group whose seats have joined on the destination: the plan, the seats' member ids and the group
// generation. It is used to send requests as those seats, and doesn't change after [coordinatorClient.createSeats] has returned.
type seatedGroup struct {
	plan       *seats.Plan
	ids        []string // the seats' member ids, in the order of the plan's members
	generation int32
}

// createSeats replaces a group's members, whose ids are in old, by the seats of a plan.
//
// It spends up to raiseFor on raising the group generation to the plan's generation. The reason is that a sticky assignor trusts the member
// that reports the highest generation. If the plan's generation is not reached, that matters only if a member later misses the first
// rebalance.
func (c *coordinatorClient) createSeats(ctx context.Context, p *seats.Plan, old []string, raiseFor time.Duration) (*seatedGroup, error) {
	s := &seatedGroup{plan: p, ids: make([]string, len(p.Members))}
	if err := c.joinLeader(ctx, s, old); err != nil {
		return nil, err
	}
	for end := time.Now().Add(raiseFor); s.generation < p.Generation-1 && time.Now().Before(end); {
		if err := c.rejoinLeader(ctx, s, s.generation, 1); err != nil {
			return nil, err
		}
	}
	all, round := errgroup.WithContext(ctx)
	for i := 1; i < len(p.Members); i++ {
		all.Go(func() error {
			_, err := c.join(round, s, i, 0)
			return err
		})
	}
	all.Go(func() error { // the rebalance lasts until the leader has joined again
		if n := len(p.Members); n > 1 {
			if err := c.awaitMembers(round, p.Group, func(ids []string) bool { return len(ids) >= n }); err != nil {
				return err
			}
		}
		return c.rejoinLeader(round, s, 0, len(p.Members))
	})
	if err := all.Wait(); err != nil {
		return nil, err
	}
	all, round = errgroup.WithContext(ctx)
	for i, m := range p.Members {
		// Every seat sends SyncGroup, because a coordinator removes a member that doesn't request its assignment.
		all.Go(func() error {
			_, err := request(round, c, p.Group, m.Client, p.SyncRequest(i, s.ids, s.generation),
				func(a *kmsg.SyncGroupResponse) int16 { return a.ErrorCode })
			return err
		})
	}
	return s, all.Wait()
}

// joinLeader makes the first seat the group's only member, and therefore its leader. The old members are removed only after the seat has
// joined, because an empty group would make the seat wait for group.initial.rebalance.delay.ms.
func (c *coordinatorClient) joinLeader(ctx context.Context, s *seatedGroup, old []string) error {
	both, ctx := errgroup.WithContext(ctx)
	both.Go(func() error {
		a, err := c.join(ctx, s, 0, -1)
		if err == nil {
			s.generation = a.Generation
		}
		return err
	})
	if len(old) > 0 {
		both.Go(func() error {
			isNew := func(id string) bool { return !slices.Contains(old, id) }
			if err := c.awaitMembers(ctx, s.plan.Group, func(ids []string) bool { return slices.ContainsFunc(ids, isNew) }); err != nil {
				return err
			}
			return c.remove(ctx, s.plan.Group, old)
		})
	}
	return both.Wait()
}

func (c *coordinatorClient) join(ctx context.Context, s *seatedGroup, member int, round int32) (*kmsg.JoinGroupResponse, error) {
	q := s.plan.JoinRequest(member, s.ids[member], round)
	a, err := request(ctx, c, q.Group, s.plan.Members[member].Client, q, func(a *kmsg.JoinGroupResponse) int16 { return a.ErrorCode })
	if err == nil {
		s.ids[member] = a.MemberID
	}
	return a, err
}

// rejoinLeader completes a rebalance by sending JoinGroup for the seat that is meant to lead the group. The response must show that this
// seat is the leader, and that the group has the given number of members. Otherwise somebody else is using the group, and rejoinLeader
// returns errOccupied.
func (c *coordinatorClient) rejoinLeader(ctx context.Context, s *seatedGroup, round int32, members int) error {
	a, err := c.join(ctx, s, 0, round)
	if err != nil {
		return err
	}
	s.generation = a.Generation
	if a.LeaderID != a.MemberID || len(a.Members) != members {
		return errOccupied
	}
	return nil
}

func (c *coordinatorClient) describe(ctx context.Context, group string) (g seats.ClassicGroup, _ error) {
	q := &kmsg.DescribeGroupsRequest{Version: 4, Groups: []string{group}}
	_, err := request(ctx, c, group, clientid.Main, q, func(a *kmsg.DescribeGroupsResponse) int16 {
		if len(a.Groups) != 1 {
			return kerr.UnknownServerError.Code
		}
		g = a.Groups[0]
		return g.ErrorCode
	})
	return g, err
}

// members returns the ids of a classic group's members.
func (c *coordinatorClient) members(ctx context.Context, group string) (ids []string, _ error) {
	g, err := c.describe(ctx, group)
	for _, m := range g.Members {
		ids = append(ids, m.MemberID)
	}
	return ids, err
}

func (c *coordinatorClient) awaitMembers(ctx context.Context, group string, done func(ids []string) bool) error {
	for pauses := backoff.New(2*time.Millisecond, 100*time.Millisecond); pauses.Sleep(ctx); {
		if ids, err := c.members(ctx, group); err != nil || done(ids) {
			return err
		}
	}
	return ctx.Err()
}

// remove removes members from a group. A member that has already left causes no error.
func (c *coordinatorClient) remove(ctx context.Context, group string, ids []string) error {
	if len(ids) == 0 {
		return nil
	}
	q := &kmsg.LeaveGroupRequest{Version: 3, Group: group}
	for _, id := range ids {
		q.Members = append(q.Members, kmsg.LeaveGroupRequestMember{MemberID: id})
	}
	_, err := request(ctx, c, group, clientid.Main, q, func(a *kmsg.LeaveGroupResponse) int16 { return a.ErrorCode })
	if errors.Is(err, kerr.UnknownMemberID) {
		return nil
	}
	return err
}

// permanentError returns the reason why another try at creating seats would fail too, or nil if it may succeed.
//
// A try can fail temporarily because a seat is removed while it joins. That happens if another instance is still removing the members that
// an earlier switch left on this cluster.
func permanentError(err error) error {
	e, _ := errors.AsType[*kerr.Error](err)
	switch {
	case errors.Is(err, errOccupied), errors.Is(err, errNoUpgrade), errors.Is(err, errReassigned):
		return err
	case !isFinalRefusal(err):
		return nil
	case errors.Is(err, kerr.UnknownMemberID), errors.Is(err, kerr.RebalanceInProgress), errors.Is(err, kerr.IllegalGeneration):
		return nil // The group has changed while the seats joined, so another try may work.
	default:
		return errors.New("the other cluster answers " + e.Message)
	}
}
