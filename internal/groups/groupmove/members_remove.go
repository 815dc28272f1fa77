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
	// leaveEpoch in a heartbeat removes the member.
	leaveEpoch = -1
)

// Dismiss removes the members of the groups that [Occupied] finds, and returns how
// many it removed. It needs Describe and Read on the groups. A group that fails
// holds up no other. A member that is still alive joins again.
func Dismiss(ctx context.Context, cl *kgo.Client, group, topic func(string) bool) (members int, err error) {
	// A group that rebalances and has never committed may read any topic. To join once more costs it little.
	groups, err := occupied(ctx, cl, group, func(g Group) bool { return g.MayRead(topic) })
	members, failed := Remove(ctx, cl, groups)
	return members, cmp.Or(failed, err)
}

// Remove is like [Dismiss], for members that were found before.
func Remove(ctx context.Context, cl *kgo.Client, groups []Group) (members int, _ error) {
	var removed atomic.Int64
	var all errgroup.Group
	all.SetLimit(groupsAtOnce)
	for _, g := range groups {
		all.Go(func() error {
			n, err := g.dismiss(ctx, cl)
			removed.Add(int64(n))
			err = ofGroup(g.Name, err)
			if err != nil {
				return fmt.Errorf("remove the members of %w", err)
			}
			return nil
		})
	}
	err := all.Wait()
	return int(removed.Load()), err
}

func (g Group) dismiss(ctx context.Context, cl *kgo.Client) (removed int, _ error) {
	for rest := g.Members; len(rest) > 0; {
		codes, err := g.leave(ctx, cl, rest)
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

// leave removes the first member, or more if the protocol allows that. It returns
// an error code for each.
func (g Group) leave(ctx context.Context, cl *kgo.Client, members []string) (codes []int16, _ error) {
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
		resp, err := req.RequestWith(ctx, coordinator{cl, g.Name})
		if err != nil {
			return nil, err
		}
		return []int16{resp.ErrorCode}, nil
	}
	// LeaveGroup also removes members of the consumer protocol (KAFKA-18188). Static
	// members are named by their member id, so that a successor is not hit.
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
