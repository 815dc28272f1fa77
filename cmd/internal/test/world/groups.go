package world

import (
	"reflect"
	"unsafe"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// groupPatcher is a set of request hooks that make kfake, the fake Kafka, treat groups of the consumer protocol (KIP-848) as Kafka 4.1
// does. It corrects the points that Lockstep relies on:
//
//   - A classic group of static members is upgraded to the consumer protocol when one of its members is replaced, and keeps its
//     assignments.
//   - An empty group of the consumer protocol becomes a classic group at a JoinGroup.
//   - LeaveGroup also removes members of the consumer protocol.
//   - ConsumerGroupDescribe returns topic names and regular expressions, and DescribeGroups doesn't find groups of the consumer protocol.
//
// Like [coordinator], it changes kfake's unexported tables. The tests of the part `groups` move such groups on real brokers.
type groupPatcher struct{ fake *kfake.Cluster }

func patchGroups(fake *kfake.Cluster) {
	u := groupPatcher{fake}
	interceptInLoop(fake, u.upgrade)
	interceptInLoop(fake, u.downgrade)
	interceptInLoop(fake, u.leave)
	interceptInLoop(fake, u.describe)
	fake.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.DescribeGroups}, When: u.notClassic(), Err: kerr.GroupIDNotFound, Count: -1})
}

// notClassic returns the condition of a kfake fault that makes DescribeGroups fail for groups of the consumer protocol. kfake calls the
// condition once for each group of a request, in the request's order.
func (u groupPatcher) notClassic() func(kmsg.Request) bool {
	var last kmsg.Request
	var rest []string
	return func(r kmsg.Request) (upgraded bool) {
		if r != last {
			last, rest = r, r.(*kmsg.DescribeGroupsRequest).Groups
		}
		if len(rest) > 0 {
			_, upgraded = u.group(rest[0], "consumer")
			rest = rest[1:]
		}
		return upgraded && r.GetVersion() >= 6
	}
}

// interceptInLoop is like intercept, but runs f on kfake's own goroutine. That goroutine could otherwise expire sessions while f runs.
func interceptInLoop[R kmsg.Request](fake *kfake.Cluster, f func(r R, asked func(group string) bool) kmsg.Response) {
	intercept(fake, func(r R) (resp kmsg.Response) {
		node := int64(fake.CurrentNode())
		broker := field(reflect.ValueOf(fake), "bs").Type().Elem().Elem()
		inLoop(fake, func() {
			resp = f(r, func(group string) bool {
				return field(reflect.NewAt(broker, coordinatorOf(fake, group)), "node").Int() == node
			})
		})
		return resp
	})
}

//go:linkname inLoop github.com/twmb/franz-go/pkg/kfake.(*Cluster).admin
func inLoop(fake *kfake.Cluster, f func())

//go:linkname coordinatorOf github.com/twmb/franz-go/pkg/kfake.(*Cluster).coordinator
func coordinatorOf(fake *kfake.Cluster, group string) (broker unsafe.Pointer)

//go:linkname stopTimers github.com/twmb/franz-go/pkg/kfake.(*group).stopTimers
func stopTimers(group unsafe.Pointer)

//go:linkname evict github.com/twmb/franz-go/pkg/kfake.(*group).evictConsumerMember
func evict(group, member unsafe.Pointer)

// group returns kfake's entry for the named group, and reports whether the group exists and has the type typ.
func (u groupPatcher) group(name, typ string) (reflect.Value, bool) {
	g := field(field(reflect.ValueOf(u.fake), "groups").Addr(), "gs").MapIndex(reflect.ValueOf(name))
	return g, g.IsValid() && field(g, "typ").String() == typ
}

func (u groupPatcher) topics(table string) reflect.Value {
	return field(field(reflect.ValueOf(u.fake), "data").Addr(), table)
}

func resetMap(m reflect.Value) reflect.Value {
	m.Set(reflect.MakeMap(m.Type()))
	return m
}

// upgrade converts a classic group to the consumer protocol when a static member joins with that protocol. It registers each classic member
// as a static member that has left for a restart, so that kfake gives the member's assignment to its successor.
func (u groupPatcher) upgrade(r *kmsg.ConsumerGroupHeartbeatRequest, isCoordinator func(string) bool) kmsg.Response {
	g, classic := u.group(r.Group, "classic")
	switch {
	case !classic || !isCoordinator(r.Group):
		return nil
	case r.MemberEpoch != 0 || r.InstanceID == nil:
		return nil // The request is not the join of a static member.
	case !field(g, "staticMembers").MapIndex(reflect.ValueOf(*r.InstanceID)).IsValid():
		return nil // The classic group has no member with this instance id.
	}
	stopTimers(g.UnsafePointer())
	members := resetMap(field(g, "consumerMembers"))
	for id, was := range field(g, "members").Seq2() {
		var subscription kmsg.ConsumerMemberMetadata
		var assignment kmsg.ConsumerMemberAssignment
		// if it can't be decoded, the member loses its partitions
		_ = subscription.ReadFrom(field(was, "join").Interface().(*kmsg.JoinGroupRequest).Protocols[0].Metadata)
		_ = assignment.ReadFrom(field(was, "assignment").Bytes())
		m := reflect.New(members.Type().Elem().Elem())
		field(m, "memberID").Set(id)
		field(m, "memberEpoch").SetInt(-2)
		field(m, "subscribedTopics").Set(reflect.ValueOf(subscription.Topics))
		for _, table := range []string{"targetAssignment", "lastReconciledSent"} {
			assigned := resetMap(field(m, table))
			for _, t := range assignment.Topics {
				if topic := u.topics("t2id").MapIndex(reflect.ValueOf(t.Topic)); topic.IsValid() {
					assigned.SetMapIndex(topic, reflect.ValueOf(t.Partitions))
				}
			}
		}
		members.SetMapIndex(id, m)
	}
	for _, table := range []string{"members", "protocols", "partitionEpochs"} {
		resetMap(field(g, table))
	}
	field(g, "typ").SetString("consumer")
	field(g, "groupEpoch").Set(field(g, "generation"))
	field(g, "targetAssignmentEpoch").Set(field(g, "generation"))
	return nil
}

func (u groupPatcher) downgrade(r *kmsg.JoinGroupRequest, isCoordinator func(string) bool) kmsg.Response {
	g, upgraded := u.group(r.Group, "consumer")
	switch {
	case !upgraded || !isCoordinator(r.Group):
		return nil
	case field(g, "consumerMembers").Len() > 0: // Kafka would make this a mixed group, in which no classic member is the leader.
		return &kmsg.JoinGroupResponse{Version: r.Version, ErrorCode: kerr.InconsistentGroupProtocol.Code}
	}
	field(g, "typ").SetString("classic")
	field(g, "generation").SetZero()
	field(g, "leader").SetZero()
	resetMap(field(g, "staticMembers"))
	return nil
}

func (u groupPatcher) leave(r *kmsg.LeaveGroupRequest, isCoordinator func(string) bool) kmsg.Response {
	g, upgraded := u.group(r.Group, "consumer")
	if !upgraded || !isCoordinator(r.Group) {
		return nil
	}
	resp := r.ResponseKind().(*kmsg.LeaveGroupResponse)
	for _, leaving := range r.Members {
		code := kerr.UnknownMemberID.Code
		if m := field(g, "consumerMembers").MapIndex(reflect.ValueOf(leaving.MemberID)); m.IsValid() {
			evict(g.UnsafePointer(), m.UnsafePointer())
			code = 0
		}
		resp.Members = append(resp.Members, kmsg.LeaveGroupResponseMember{MemberID: leaving.MemberID, ErrorCode: code})
	}
	return resp
}

func (u groupPatcher) describe(r *kmsg.ConsumerGroupDescribeRequest, isCoordinator func(string) bool) kmsg.Response {
	resp := r.ResponseKind().(*kmsg.ConsumerGroupDescribeResponse)
	for _, name := range r.Groups {
		d := kmsg.ConsumerGroupDescribeResponseGroup{Group: name}
		switch g, upgraded := u.group(name, "consumer"); {
		case !isCoordinator(name):
			d.ErrorCode = kerr.NotCoordinator.Code
		case !upgraded:
			d.ErrorCode = kerr.GroupIDNotFound.Code
		default:
			d.State, d.AssignorName = "Stable", field(g, "assignorName").String()
			d.Epoch = int32(field(g, "groupEpoch").Int())
			d.AssignmentEpoch = int32(field(g, "targetAssignmentEpoch").Int())
			for _, m := range field(g, "consumerMembers").Seq2() {
				member := u.member(m)
				d.Members = append(d.Members, member)
				if member.MemberEpoch != d.Epoch || !field(m, "state").IsZero() {
					d.State = "Reconciling"
				}
			}
		}
		resp.Groups = append(resp.Groups, d)
	}
	return resp
}

func (u groupPatcher) member(m reflect.Value) kmsg.ConsumerGroupDescribeResponseGroupMember {
	assignment := func(table string) (a kmsg.Assignment) {
		for id, partitions := range field(m, table).Seq2() {
			if name := u.topics("id2t").MapIndex(id); name.IsValid() {
				a.TopicPartitions = append(a.TopicPartitions, kmsg.AssignmentTopicPartition{
					Topic:      name.String(),
					TopicID:    id.Convert(reflect.TypeFor[[16]byte]()).Interface().([16]byte),
					Partitions: append([]int32{}, partitions.Interface().([]int32)...),
				})
			}
		}
		return a
	}
	return kmsg.ConsumerGroupDescribeResponseGroupMember{
		MemberType:           1,
		MemberID:             field(m, "memberID").String(),
		MemberEpoch:          int32(field(m, "memberEpoch").Int()),
		InstanceID:           field(m, "instanceID").Interface().(*string),
		ClientID:             field(m, "clientID").String(),
		SubscribedTopics:     field(m, "subscribedTopics").Interface().([]string),
		SubscribedTopicRegex: new(field(m, "subscribedRegexSource").String()),
		Assignment:           assignment("lastReconciledSent"),
		TargetAssignment:     assignment("targetAssignment"),
	}
}
