package sim

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
)

// checkRepeats checks that, with two sites, the consumer group receives no record twice unless there was a fault. This also detects a
// partition that is assigned to two members.
func (a *auditor) checkRepeats() error {
	twice := violations{kind: "a record is read twice without a fault"}
	got := map[location]delivery{}
	for _, d := range a.observed.deliveries {
		switch first := got[d.location]; {
		case !a.Has("sites") || first.value != d.value:
		case len(a.disturbances.between(first.at.Add(-recoveryTime), d.at, anyFault)) > 0:
			a.excuses["the readers have got a record again after a fault"]++
		default:
			twice.add("%s at %v was read at %s and at %s", d.value, d.location, formatTime(first.at), formatTime(d.at))
		}
		got[d.location] = d
	}
	return twice.err()
}

// staticMember is a static group member that is alone in its group, and sends raw group requests. It tests that membership and fencing
// survive a planned switch.
type staticMember struct {
	cl         *kgo.Client
	group, id  string
	generation int32
}

const staticInstance = "the-one"

func (m *staticMember) join(ctx context.Context) error {
	joined, err := (&kmsg.JoinGroupRequest{
		Group: m.group, MemberID: m.id, InstanceID: new(staticInstance), SessionTimeoutMillis: 300_000, RebalanceTimeoutMillis: 10_000,
		ProtocolType: "lock", Protocols: []kmsg.JoinGroupRequestProtocol{{Name: "only"}},
	}).RequestWith(ctx, m.cl)
	if err != nil || joined.ErrorCode != 0 {
		return cmp.Or(err, kerr.ErrorForCode(cmp.Or(joined, &kmsg.JoinGroupResponse{}).ErrorCode))
	}
	m.id, m.generation = joined.MemberID, joined.Generation
	synced, err := (&kmsg.SyncGroupRequest{
		Group:      m.group,
		MemberID:   m.id,
		Generation: m.generation,
		InstanceID: new(staticInstance),
	}).RequestWith(ctx, m.cl)
	if err != nil {
		return err
	}
	return kerr.ErrorForCode(synced.ErrorCode)
}

// expectHeartbeat sends a heartbeat with the given group generation. Unless the result is want, it returns a failure of the kind otherwise.
func (m *staticMember) expectHeartbeat(ctx context.Context, generation int32, want error, otherwise string) error {
	a, err := (&kmsg.HeartbeatRequest{
		Group:      m.group,
		MemberID:   m.id,
		Generation: generation,
		InstanceID: new(staticInstance),
	}).RequestWith(ctx, m.cl)
	if err == nil {
		err = kerr.ErrorForCode(a.ErrorCode)
	}
	if !errors.Is(err, want) {
		return plot.Faultf(otherwise, "its heartbeat for generation %d gets %v", generation, err)
	}
	return nil
}

// withStaticMember calls move, which runs a planned switch, while a static member is in a group. The member must still be in the group
// afterwards. As on a single cluster, its earlier group generation must be rejected, and a successor with the same instance id must fence
// it.
func (r *run) withStaticMember(ctx context.Context, move func() error) error {
	if !r.Has("sites") {
		return move()
	}
	first := staticMember{cl: r.workload.client("reader-1"), group: fmt.Sprint("lock-", time.Now().UnixMilli())}
	defer first.cl.Close()
	second := first
	// The member joins twice, so that an earlier group generation exists. The joins are retried, because the load balancer may not have
	// noticed yet that the instances are ready.
	if err := plot.Poll(ctx, 100*time.Millisecond, func() error { return cmp.Or(first.join(ctx), first.join(ctx)) }); err != nil {
		return plot.Faultf("a member can't join although all is well", "%v", err)
	}
	if err := move(); err != nil {
		return err
	}
	defer func() { // if leaving fails, the member's session expires
		_, _ = (&kmsg.LeaveGroupRequest{
			Group:   second.group,
			Members: []kmsg.LeaveGroupRequestMember{{MemberID: second.id}},
		}).RequestWith(ctx, second.cl)
	}()
	return cmp.Or(
		first.expectHeartbeat(ctx, first.generation, nil, "a planned switch evicts a member"),
		first.expectHeartbeat(ctx, first.generation-1, kerr.IllegalGeneration, "a zombie is not fenced after a switch"),
		second.join(ctx),
		first.expectHeartbeat(ctx, first.generation, kerr.FencedInstanceID, "a static member's successor does not fence it"),
	)
}
