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

// repeats checks that the readers get no record twice at two sites, unless something has broken. That also finds a partition
// with two owners.
func (a *auditor) repeats() error {
	twice := findings{kind: "a record is read twice without a fault"}
	got := map[place]delivery{}
	for _, d := range a.journal.deliveries {
		switch first := got[d.place]; {
		case !a.Has("sites") || first.value != d.value:
		case len(a.weather.between(first.at.Add(-recovery), d.at, anyFault)) > 0:
			a.excuses["the readers have got a record again after a fault"]++
		default:
			twice.add("%s at %v was read at %s and at %s", d.value, d.place, clock(first.at), clock(d.at))
		}
		got[d.place] = d
	}
	return twice.err()
}

// staticMember is the only one of its group, and sends each request by hand.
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

// expect sends a heartbeat for a generation.
func (m *staticMember) expect(ctx context.Context, generation int32, want error, otherwise string) error {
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

// withStaticMember takes one through a planned switch. It must stay a member, while its zombie and its successor are treated as on
// one cluster.
func (r *run) withStaticMember(ctx context.Context, move func() error) error {
	if !r.Has("sites") {
		return move()
	}
	first := staticMember{cl: r.crowd.client("reader-1"), group: fmt.Sprint("lock-", time.Now().UnixMilli())}
	defer first.cl.Close()
	second := first
	// It joins twice, so that there is an earlier generation. The balancer may not know yet that the instances are ready.
	if err := plot.Poll(ctx, 100*time.Millisecond, func() error { return cmp.Or(first.join(ctx), first.join(ctx)) }); err != nil {
		return plot.Faultf("a member can't join although all is well", "%v", err)
	}
	if err := move(); err != nil {
		return err
	}
	defer func() { // otherwise its session ends it
		_, _ = (&kmsg.LeaveGroupRequest{
			Group:   second.group,
			Members: []kmsg.LeaveGroupRequestMember{{MemberID: second.id}},
		}).RequestWith(ctx, second.cl)
	}()
	return cmp.Or(
		first.expect(ctx, first.generation, nil, "a planned switch evicts a member"),
		first.expect(ctx, first.generation-1, kerr.IllegalGeneration, "a zombie is not fenced after a switch"),
		second.join(ctx),
		first.expect(ctx, first.generation, kerr.FencedInstanceID, "a static member's successor does not fence it"),
	)
}
