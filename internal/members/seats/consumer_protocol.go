package seats

import (
	"cmp"
	"errors"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
)

// With the consumer protocol (KIP-848), the coordinator assigns the partitions, and no request can set an assignment. But when members of
// that protocol replace the static members of a classic group, the coordinator keeps their assignments. So the seats of such a group first
// join as static classic members. They are upgraded to the consumer protocol as the last step before the clients move.

// ConsumerGroup is a group that uses the consumer protocol (KIP-848), as a ConsumerGroupDescribe response describes it. The group's seats
// are planned from this description.
type ConsumerGroup = kmsg.ConsumerGroupDescribeResponseGroup

// describedMember is one member of a group in a ConsumerGroupDescribe response. The alias only shortens kmsg's name.
type describedMember = kmsg.ConsumerGroupDescribeResponseGroupMember

// These are the member epochs with which a heartbeat joins a group, leaves it, and leaves it temporarily because a static member restarts.
const joinEpoch, leaveEpoch, staticLeaveEpoch = 0, -1, -2

// preUpgradeProtocol is the assignor name in the JoinGroup requests of seats that are created for KIP-848 consumers. Such seats first join
// with the classic protocol, and change to KIP-848 later. Any name would work.
const preUpgradeProtocol = "range"

// Upgrade holds the data for converting a group's seats from classic members to members of the consumer protocol (KIP-848). It is part of a
// [Plan] only if the group's clients use that protocol.
type Upgrade struct {
	epochBase int32 // the highest member epoch that a client may have on the old cluster
	assignor  string
	stable    bool
	members   []upgradeMember // in the order of the plan's members
}

// upgradeMember is the state of one member of a consumer protocol (KIP-848) group on the source: its subscription, rack, epoch and
// partitions. It is used to upgrade the member's seat to that protocol, and to check that the seat has kept the partitions.
type upgradeMember struct {
	topics []string
	rack   *string
	epoch  int32 // the member epoch at the old coordinator
	owned  partitionSet
	// expectsMore means that the member doesn't have all partitions of its target assignment yet. It can receive the rest without a change
	// of its epoch.
	expectsMore bool
}

// partitionSet is a set of topic partitions, used to compare and encode the assignments of group members.
type partitionSet map[partkey.Key]bool

func partitionsOf(a kmsg.Assignment) partitionSet {
	all := partitionSet{}
	for _, t := range a.TopicPartitions {
		for _, p := range t.Partitions {
			all[partkey.Of(t.Topic, p)] = true
		}
	}
	return all
}

func (all partitionSet) containsAll(some partitionSet) bool {
	for p := range some {
		if !all[p] {
			return false
		}
	}
	return true
}

// encodeAssignment encodes the partitions as the leader of a classic group encodes a member's assignment.
func (all partitionSet) encodeAssignment() []byte {
	byTopic := map[string][]int32{}
	for p := range all {
		byTopic[p.Topic] = append(byTopic[p.Topic], p.Partition)
	}
	var a kmsg.ConsumerMemberAssignment
	for _, topic := range slices.Sorted(maps.Keys(byTopic)) {
		slices.Sort(byTopic[topic])
		a.Topics = append(a.Topics, kmsg.ConsumerMemberAssignmentTopic{Topic: topic, Partitions: byTopic[topic]})
	}
	return a.AppendTo(nil)
}

// NoSeatsReason returns the reason why a group of the consumer protocol can't get seats, or "" if it can.
func NoSeatsReason(g ConsumerGroup) string {
	const unknownType, classicType = -1, 0
	for _, m := range g.Members {
		switch {
		case m.MemberType == unknownType:
			return "they use group.protocol=consumer on a cluster older than Kafka 4.0"
		case m.MemberType == classicType:
			return "only some of them have group.protocol=consumer"
		case m.SubscribedTopicRegex != nil && *m.SubscribedTopicRegex != "":
			// The new coordinator would revoke all of a seat's partitions until it has resolved the regular expression.
			return "they subscribe by a regular expression that the brokers evaluate"
		}
	}
	return ""
}

// ErrRevoking means that a group can't get seats yet, because it is in the middle of a rebalance. Some member may still be reading
// partitions that it has been told to revoke, and ConsumerGroupDescribe doesn't show which. The members' next heartbeats will settle that.
var ErrRevoking = errors.New("it is rebalancing, and it is not known who still reads some of its partitions")

// NewConsumerPlan works out which seats to create for a group that uses the consumer protocol (KIP-848). [NoSeatsReason] must return "" for
// the group. [NewPlan] does the same for a classic group, and explains the parameters.
func NewConsumerPlan(g ConsumerGroup, known KnownMembers, stored Timeouts, localSeats *Mapping, earlier *Plan) (*Plan, error) {
	if !slices.ContainsFunc(g.Members, func(m describedMember) bool {
		_, seen := known[memberKey{g.Group, m.MemberID}]
		return seen || localSeats.Seat(m.MemberID) != nil
	}) {
		return nil, ErrMembersUnseen
	}
	g.Members = slices.SortedFunc(slices.Values(g.Members), func(a, b describedMember) int { return cmp.Compare(a.MemberID, b.MemberID) })
	owned, err := ownedPartitions(g, earlier)
	if err != nil {
		return nil, err
	}
	u := &Upgrade{assignor: g.AssignorName, stable: g.State == "Stable"}
	p := &Plan{Group: g.Group, Type: "consumer", Protocol: preUpgradeProtocol, Upgrade: u}
	for i, m := range g.Members {
		names, shown := consumerNames(m, localSeats)
		u.epochBase = max(u.epochBase, shown)
		terms := known[memberKey{g.Group, m.MemberID}].Terms
		if seat := localSeats.Seat(m.MemberID); seat != nil {
			if terms.Protocols == nil {
				terms = seat.Terms
			}
			// This member is itself a seat from the previous switch, and its client may have been left with different partitions. If the
			// member's epoch is unchanged, the client may still not have received the seat's assignment. The group then counts as not
			// stable.
			u.stable = u.stable && (!localSeats.AssignmentMayDiffer || m.MemberEpoch != localSeats.Generation)
		}
		u.members = append(u.members, upgradeMember{
			topics: slices.Sorted(slices.Values(m.SubscribedTopics)), rack: m.RackID, epoch: m.MemberEpoch, owned: owned[i],
			expectsMore: m.MemberEpoch == g.AssignmentEpoch && !owned[i].containsAll(partitionsOf(m.TargetAssignment)),
		})
		p.Members = append(p.Members, Member{
			// A member without an instance id gets a made-up id that sorts like its member id. This keeps the members' order, by which the
			// range assignor distributes partitions.
			Names: names, Terms: terms, Client: m.ClientID, Instance: cmp.Or(m.InstanceID, new(madeUpPrefix+m.MemberID)),
			Metadata: (&kmsg.ConsumerMemberMetadata{Topics: u.members[i].topics}).AppendTo(nil), Assignment: owned[i].encodeAssignment(),
		})
	}
	p.defaultJoinSettings(stored)
	return p, nil
}

// consumerNames returns the pairs of member id and epoch by which a consumer may identify itself after the switch. The proxy will replace
// each pair with the id and epoch of the consumer's seat. The result shown is the highest epoch that the consumer can have received.
func consumerNames(m describedMember, localSeats *Mapping) (names []Name, shown int32) {
	names = []Name{{m.MemberID, max(m.MemberEpoch, 1)}}
	seat := localSeats.Seat(m.MemberID)
	if seat == nil || len(seat.Names) == 0 {
		return names, names[0].Generation
	}
	client := seat.Names[len(seat.Names)-1]
	shown = localSeats.EpochBase + names[0].Generation
	if m.MemberEpoch != localSeats.Generation {
		// The member's epoch has risen since the previous switch, so the client has been sent a new epoch. Otherwise the client may have
		// sent no heartbeat since that switch, and its epoch from before that switch is kept.
		client.Generation = shown
	}
	return append(names, client), shown
}

// ownedPartitions returns the partitions that each member may still be reading. The parameter earlier is the plan that was made from an
// earlier description of the group, or nil.
//
// Before Kafka 4.3, ConsumerGroupDescribe omits the partitions that a member has been told to revoke (W45). Such a member is behind the
// group's epoch, because its own epoch stays unchanged until it has revoked them. So if the earlier plan has the member with the same
// member epoch, the omitted partitions are taken from that plan.
func ownedPartitions(g ConsumerGroup, earlier *Plan) (owned []partitionSet, _ error) {
	assigned := partitionSet{}
	wanted := partitionSet{}
	for i, m := range g.Members {
		owned = append(owned, partitionsOf(m.Assignment))
		maps.Copy(assigned, owned[i])
		maps.Copy(wanted, partitionsOf(m.TargetAssignment))
	}
	if g.Epoch == g.AssignmentEpoch && assigned.containsAll(wanted) {
		return owned, nil
	}
	before := map[string]upgradeMember{}
	for i := 0; earlier != nil && earlier.Upgrade != nil && i < len(earlier.Members); i++ {
		before[earlier.Members[i].Names[0].ID] = earlier.Upgrade.members[i]
	}
	for i, m := range g.Members {
		if m.MemberEpoch == g.AssignmentEpoch || m.MemberEpoch == staticLeaveEpoch {
			continue
		}
		was, known := before[m.MemberID]
		if !known || was.epoch != m.MemberEpoch || was.expectsMore {
			return nil, ErrRevoking
		}
		for p := range was.owned {
			if !assigned[p] {
				owned[i][p] = true
			}
		}
	}
	return owned, nil
}

// UpgradeHeartbeat returns the heartbeat that upgrades a member's seat to the consumer protocol. The seat keeps its member id.
func (p *Plan) UpgradeHeartbeat(member int, id string) *kmsg.ConsumerGroupHeartbeatRequest {
	m := p.Upgrade.members[member]
	q := p.joinHeartbeat(id, m.topics)
	q.RebalanceTimeoutMillis = p.Members[member].RebalanceMillis
	q.InstanceID = p.Members[member].Instance
	q.RackID = m.rack
	if p.Upgrade.assignor != "" {
		q.ServerAssignor = &p.Upgrade.assignor
	}
	return q
}

func (p *Plan) joinHeartbeat(id string, topics []string) *kmsg.ConsumerGroupHeartbeatRequest {
	return &kmsg.ConsumerGroupHeartbeatRequest{
		Group: p.Group, MemberID: id, MemberEpoch: joinEpoch, RebalanceTimeoutMillis: defaultRebalanceMillis,
		SubscribedTopicNames: append([]string{}, topics...), Topics: []kmsg.ConsumerGroupHeartbeatRequestTopic{},
	}
}

// VerifyUpgrade checks that a group's seats have kept their partitions when they changed from the classic protocol to the consumer protocol
// (KIP-848). The coordinator may have run its assignor at that change. ok is true if every seat has the group's epoch, and has all the
// partitions that its client may be reading. The result c says which seat belongs to which client.
func (p *Plan) VerifyUpgrade(ids []string, g ConsumerGroup) (c Mapping, ok bool) {
	c = p.Mapping(ids, g.Epoch)
	for _, m := range g.Members {
		i := slices.Index(ids, m.MemberID)
		has := partitionsOf(m.Assignment)
		if i < 0 || m.MemberEpoch != g.Epoch || !has.containsAll(p.Upgrade.members[i].owned) {
			return c, false
		}
		c.AssignmentMayDiffer = c.AssignmentMayDiffer || len(has) > len(p.Upgrade.members[i].owned)
	}
	return c, len(g.Members) == len(ids)
}

// Topics returns the topics that the members subscribe to.
func (u *Upgrade) Topics() (all []string) {
	for _, m := range u.members {
		all = append(all, m.topics...)
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// FinalHeartbeats returns the last heartbeats that prepare the seats of a KIP-848 group for their clients. The caller sends them in order,
// after the seats have changed from the classic protocol to KIP-848. ids holds the seats' member ids, and size returns a topic's number of
// partitions on the new cluster.
//
// The heartbeats have two purposes:
//   - If a static member has left the group temporarily for a restart, its seat leaves temporarily too.
//   - If the old coordinator was rebalancing, or had not yet noticed new partitions, an extra member joins and leaves to cause a rebalance.
//     Without that, the new coordinator would treat the seats' assignment as final.
func (p *Plan) FinalHeartbeats(ids []string, size func(topic string) int) (all []*kmsg.ConsumerGroupHeartbeatRequest) {
	owned := map[string]int{}
	for i, m := range p.Upgrade.members {
		for of := range m.owned {
			owned[of.Topic]++
		}
		if m.epoch == staticLeaveEpoch {
			all = append(all, &kmsg.ConsumerGroupHeartbeatRequest{
				Group:       p.Group,
				MemberID:    ids[i],
				MemberEpoch: staticLeaveEpoch,
				InstanceID:  p.Members[i].Instance,
			})
		}
	}
	if !p.Upgrade.stable || slices.ContainsFunc(p.Upgrade.Topics(), func(topic string) bool { return owned[topic] < size(topic) }) {
		const id = madeUpPrefix + "rebalance"
		all = append(all, p.joinHeartbeat(id, nil), &kmsg.ConsumerGroupHeartbeatRequest{
			Group:       p.Group,
			MemberID:    id,
			MemberEpoch: leaveEpoch,
		})
	}
	return all
}
