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

// seated is a group whose seats have joined. It doesn't change after [coordinators.seat].
type seated struct {
	plan       *seats.Plan
	ids        []string // for each member of the plan
	generation int32
}

// seat replaces a group's members by the seats of a plan. old are their ids.
//
// It spends some time on reaching the plan's generation, because a sticky assignor trusts the member that names the highest one.
// Any other generation serves as well, unless a member then misses the first rebalance.
func (c *coordinators) seat(ctx context.Context, p *seats.Plan, old []string, counting time.Duration) (*seated, error) {
	s := &seated{plan: p, ids: make([]string, len(p.Members))}
	if err := c.lead(ctx, s, old); err != nil {
		return nil, err
	}
	for end := time.Now().Add(counting); s.generation < p.Generation-1 && time.Now().Before(end); {
		if err := c.rejoin(ctx, s, s.generation, 1); err != nil {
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
	all.Go(func() error { // the round lasts until the leader has joined again
		if n := len(p.Members); n > 1 {
			if err := c.await(round, p.Group, func(ids []string) bool { return len(ids) >= n }); err != nil {
				return err
			}
		}
		return c.rejoin(round, s, 0, len(p.Members))
	})
	if err := all.Wait(); err != nil {
		return nil, err
	}
	all, round = errgroup.WithContext(ctx)
	for i, m := range p.Members { // a coordinator removes a member that doesn't ask for its assignment
		all.Go(func() error {
			_, err := request(round, c, p.Group, m.Client, p.Sync(i, s.ids, s.generation),
				func(a *kmsg.SyncGroupResponse) int16 { return a.ErrorCode })
			return err
		})
	}
	return s, all.Wait()
}

// lead makes the first seat the group's only member, and so its leader. The old members leave only once it is in, because an
// empty group would let it wait for group.initial.rebalance.delay.ms.
func (c *coordinators) lead(ctx context.Context, s *seated, old []string) error {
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
			if err := c.await(ctx, s.plan.Group, func(ids []string) bool { return slices.ContainsFunc(ids, isNew) }); err != nil {
				return err
			}
			return c.remove(ctx, s.plan.Group, old)
		})
	}
	return both.Wait()
}

func (c *coordinators) join(ctx context.Context, s *seated, member int, round int32) (*kmsg.JoinGroupResponse, error) {
	q := s.plan.Join(member, s.ids[member], round)
	a, err := request(ctx, c, q.Group, s.plan.Members[member].Client, q, func(a *kmsg.JoinGroupResponse) int16 { return a.ErrorCode })
	if err == nil {
		s.ids[member] = a.MemberID
	}
	return a, err
}

// rejoin has the first seat end a round, in which it must lead so many members.
func (c *coordinators) rejoin(ctx context.Context, s *seated, round int32, members int) error {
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

func (c *coordinators) describe(ctx context.Context, group string) (g seats.Group, _ error) {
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
func (c *coordinators) members(ctx context.Context, group string) (ids []string, _ error) {
	g, err := c.describe(ctx, group)
	for _, m := range g.Members {
		ids = append(ids, m.MemberID)
	}
	return ids, err
}

func (c *coordinators) await(ctx context.Context, group string, done func(ids []string) bool) error {
	for pauses := backoff.New(2*time.Millisecond, 100*time.Millisecond); pauses.Sleep(ctx); {
		if ids, err := c.members(ctx, group); err != nil || done(ids) {
			return err
		}
	}
	return ctx.Err()
}

// remove takes members out of a group. It is no error that one has gone already.
func (c *coordinators) remove(ctx context.Context, group string, ids []string) error {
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

// forGood says why another try would fail too, or returns nil. A seat can be removed while it joins, by an instance that is still
// cleaning up after the clients' last stay.
func forGood(err error) error {
	e, _ := errors.AsType[*kerr.Error](err)
	switch {
	case errors.Is(err, errOccupied), errors.Is(err, errNoUpgrade), errors.Is(err, errReassigned):
		return err
	case !refused(err):
		return nil
	case errors.Is(err, kerr.UnknownMemberID), errors.Is(err, kerr.RebalanceInProgress), errors.Is(err, kerr.IllegalGeneration):
		return nil // The group has changed while the seats joined, so another try may work.
	default:
		return errors.New("the other cluster answers " + e.Message)
	}
}
