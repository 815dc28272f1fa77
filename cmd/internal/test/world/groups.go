package world

import (
	"reflect"
	"unsafe"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// upgrader makes kfake treat groups of the consumer protocol (KIP-848) as Kafka 4.1 does, in the points that Lockstep relies on:
//
//   - A classic group of static members becomes such a group when one of them is replaced, and keeps its assignments.
//   - An empty one becomes a classic group at a JoinGroup.
//   - LeaveGroup removes their members.
//   - ConsumerGroupDescribe names topics and regular expressions, and DescribeGroups doesn't find them.
//
// Like [coordinator], it changes kfake's unexported tables. The tests of the part `groups` move such groups on real brokers.
type upgrader struct{ fake *kfake.Cluster }

func upgradeGroups(fake *kfake.Cluster) {
	u := upgrader{fake}
	controlAlone(fake, u.upgrade)
	controlAlone(fake, u.downgrade)
	controlAlone(fake, u.leave)
	controlAlone(fake, u.describe)
	fake.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.DescribeGroups}, When: u.notClassic(), Err: kerr.GroupIDNotFound, Count: -1})
}

// notClassic returns the condition of a fault, which kfake asks once for each group of a request, in their order.
func (u upgrader) notClassic() func(kmsg.Request) bool {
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

// controlAlone runs f on kfake's own goroutine, which would otherwise let sessions expire meanwhile.
func controlAlone[R kmsg.Request](fake *kfake.Cluster, f func(r R, asked func(group string) bool) kmsg.Response) {
	control(fake, func(r R) (answer kmsg.Response) {
		node := int64(fake.CurrentNode())
		broker := field(reflect.ValueOf(fake), "bs").Type().Elem().Elem()
		inLoop(fake, func() {
			answer = f(r, func(group string) bool {
				return field(reflect.NewAt(broker, coordinatorOf(fake, group)), "node").Int() == node
			})
		})
		return answer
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

// group returns kfake's entry for a group of some type.
func (u upgrader) group(name, typ string) (reflect.Value, bool) {
	g := field(field(reflect.ValueOf(u.fake), "groups").Addr(), "gs").MapIndex(reflect.ValueOf(name))
	return g, g.IsValid() && field(g, "typ").String() == typ
}

func (u upgrader) topics(table string) reflect.Value {
	return field(field(reflect.ValueOf(u.fake), "data").Addr(), table)
}

func emptied(m reflect.Value) reflect.Value {
	m.Set(reflect.MakeMap(m.Type()))
	return m
}

// upgrade enters each member as one that has left for a restart, whose assignment kfake gives to its successor.
func (u upgrader) upgrade(r *kmsg.ConsumerGroupHeartbeatRequest, asked func(string) bool) kmsg.Response {
	g, classic := u.group(r.Group, "classic")
	switch {
	case !classic || !asked(r.Group):
		return nil
	case r.MemberEpoch != 0 || r.InstanceID == nil:
		return nil // The request is not the join of a static member.
	case !field(g, "staticMembers").MapIndex(reflect.ValueOf(*r.InstanceID)).IsValid():
		return nil // The classic group has no member with this instance id.
	}
	stopTimers(g.UnsafePointer())
	members := emptied(field(g, "consumerMembers"))
	for id, was := range field(g, "members").Seq2() {
		var subscription kmsg.ConsumerMemberMetadata
		var assignment kmsg.ConsumerMemberAssignment
		_ = subscription.ReadFrom(field(was, "join").Interface().(*kmsg.JoinGroupRequest).Protocols[0].Metadata) // a wrong one costs the member its partitions
		_ = assignment.ReadFrom(field(was, "assignment").Bytes())
		m := reflect.New(members.Type().Elem().Elem())
		field(m, "memberID").Set(id)
		field(m, "memberEpoch").SetInt(-2)
		field(m, "subscribedTopics").Set(reflect.ValueOf(subscription.Topics))
		for _, table := range []string{"targetAssignment", "lastReconciledSent"} {
			assigned := emptied(field(m, table))
			for _, t := range assignment.Topics {
				if topic := u.topics("t2id").MapIndex(reflect.ValueOf(t.Topic)); topic.IsValid() {
					assigned.SetMapIndex(topic, reflect.ValueOf(t.Partitions))
				}
			}
		}
		members.SetMapIndex(id, m)
	}
	for _, table := range []string{"members", "protocols", "partitionEpochs"} {
		emptied(field(g, table))
	}
	field(g, "typ").SetString("consumer")
	field(g, "groupEpoch").Set(field(g, "generation"))
	field(g, "targetAssignmentEpoch").Set(field(g, "generation"))
	return nil
}

func (u upgrader) downgrade(r *kmsg.JoinGroupRequest, asked func(string) bool) kmsg.Response {
	g, upgraded := u.group(r.Group, "consumer")
	switch {
	case !upgraded || !asked(r.Group):
		return nil
	case field(g, "consumerMembers").Len() > 0: // Kafka would make it a mixed group, in which no classic member leads
		return &kmsg.JoinGroupResponse{Version: r.Version, ErrorCode: kerr.InconsistentGroupProtocol.Code}
	}
	field(g, "typ").SetString("classic")
	field(g, "generation").SetZero()
	field(g, "leader").SetZero()
	emptied(field(g, "staticMembers"))
	return nil
}

func (u upgrader) leave(r *kmsg.LeaveGroupRequest, asked func(string) bool) kmsg.Response {
	g, upgraded := u.group(r.Group, "consumer")
	if !upgraded || !asked(r.Group) {
		return nil
	}
	answer := r.ResponseKind().(*kmsg.LeaveGroupResponse)
	for _, leaving := range r.Members {
		code := kerr.UnknownMemberID.Code
		if m := field(g, "consumerMembers").MapIndex(reflect.ValueOf(leaving.MemberID)); m.IsValid() {
			evict(g.UnsafePointer(), m.UnsafePointer())
			code = 0
		}
		answer.Members = append(answer.Members, kmsg.LeaveGroupResponseMember{MemberID: leaving.MemberID, ErrorCode: code})
	}
	return answer
}

func (u upgrader) describe(r *kmsg.ConsumerGroupDescribeRequest, asked func(string) bool) kmsg.Response {
	answer := r.ResponseKind().(*kmsg.ConsumerGroupDescribeResponse)
	for _, name := range r.Groups {
		d := kmsg.ConsumerGroupDescribeResponseGroup{Group: name}
		switch g, upgraded := u.group(name, "consumer"); {
		case !asked(name):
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
		answer.Groups = append(answer.Groups, d)
	}
	return answer
}

func (u upgrader) member(m reflect.Value) kmsg.ConsumerGroupDescribeResponseGroupMember {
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
