package groupmove

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"
)

const (
	groupsAtOnce = 16
	// leaveEpoch is the member epoch with which a heartbeat removes the member from its group.
	leaveEpoch = -1
)

// RemoveReaders removes the members of the groups that [ActiveReaders] finds, and returns how many members it removed. It needs the rights
// Describe and Read on the groups. An error in one group doesn't affect the other groups. A removed member that is still running joins
// again.
func RemoveReaders(ctx context.Context, cl *kgo.Client, group, topic func(string) bool) (members int, err error) {
	// If a group is rebalancing and has never committed, its topics are unknown. Its members are removed too, in case they read a selected
	// topic. A needless removal does little harm, because the members just join again.
	groups, err := activeGroupsWhere(ctx, cl, group, func(g Group) bool { return g.MayRead(topic) })
	members, failed := RemoveMembers(ctx, cl, groups)
	return members, cmp.Or(failed, err)
}

// RemoveMembers is like [RemoveReaders], but removes the members of groups that the caller has already described.
func RemoveMembers(ctx context.Context, cl *kgo.Client, groups []Group) (members int, _ error) {
	var removed atomic.Int64
	var all errgroup.Group
	all.SetLimit(groupsAtOnce)
	for _, g := range groups {
		all.Go(func() error {
			n, err := g.removeMembers(ctx, cl)
			removed.Add(int64(n))
			err = groupError(g.Name, err)
			if err != nil {
				return fmt.Errorf("remove the members of %w", err)
			}
			return nil
		})
	}
	err := all.Wait()
	return int(removed.Load()), err
}

func (g Group) removeMembers(ctx context.Context, cl *kgo.Client) (removed int, _ error) {
	for rest := g.Members; len(rest) > 0; {
		codes, err := g.sendLeave(ctx, cl, rest)
		for _, code := range codes {
			if e := kerr.ErrorForCode(code); e == nil {
				removed++
			} else if !errors.Is(e, kerr.UnknownMemberID) {
				err = e
			}
		}
		if err != nil {
			return removed, err
		}
		rest = rest[min(len(codes), len(rest)):]
	}
	return removed, nil
}

// sendLeave sends one request that removes members from the group. For a share group or a streams group, and with LeaveGroup before v3, the
// request can remove only the first member. sendLeave returns an error code for each member that the request covered.
func (g Group) sendLeave(ctx context.Context, cl *kgo.Client, members []string) (codes []int16, _ error) {
	switch g.Kind {
	case Share:
		req := kmsg.NewPtrShareGroupHeartbeatRequest()
		req.GroupID = g.Name
		req.MemberID = members[0]
		req.MemberEpoch = leaveEpoch
		resp, err := req.RequestWith(ctx, cl)
		if err != nil {
			return nil, err
		}
		return []int16{resp.ErrorCode}, nil
	case Streams:
		req := kmsg.NewPtrStreamsGroupHeartbeatRequest()
		req.Group = g.Name
		req.MemberID = members[0]
		req.MemberEpoch = leaveEpoch
		resp, err := req.RequestWith(ctx, coordinatorRequestor{cl, g.Name})
		if err != nil {
			return nil, err
		}
		return []int16{resp.ErrorCode}, nil
	}
	// LeaveGroup also removes members of the consumer protocol (KAFKA-18188). A static member is identified by its member id instead of its
	// instance id, so that the request can't remove a newer member with the same instance id.
	req := kmsg.NewPtrLeaveGroupRequest()
	req.Group = g.Name
	req.MemberID = members[0]
	for _, id := range members {
		req.Members = append(req.Members, kmsg.LeaveGroupRequestMember{
			MemberID: id,
			Reason:   new("Lockstep has moved the client to another cluster"),
		})
	}
	resp, err := req.RequestWith(ctx, cl)
	if err != nil {
		return nil, err
	}
	if resp.ErrorCode != 0 || len(resp.Members) == 0 { // before v3, the request holds one member
		return []int16{resp.ErrorCode}, nil
	}
	for _, m := range resp.Members {
		codes = append(codes, m.ErrorCode)
	}
	return codes, nil
}
