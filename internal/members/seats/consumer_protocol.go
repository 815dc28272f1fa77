package seats

import (
	"cmp"
	"errors"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
)

// With the consumer protocol (KIP-848) the coordinator assigns, and no request can tell it what. But it keeps the assignments of a
// classic group whose static members are replaced by members of that protocol. So such a group gets static classic seats, which
// are upgraded as the last step behind the fence.

// ConsumerGroup is a group of the consumer protocol as its coordinator describes it.
type ConsumerGroup = kmsg.ConsumerGroupDescribeResponseGroup

type consumer = kmsg.ConsumerGroupDescribeResponseGroupMember

// These are the epochs with which a member joins, leaves, and leaves for a restart.
const joinEpoch, leaveEpoch, awayEpoch = 0, -1, -2

// beforeUpgrade is the protocol of the seats while they are classic ones. Any name would do.
const beforeUpgrade = "range"

// Upgrade is the part of a [Plan] that only a group of the consumer protocol has.
type Upgrade struct {
	base     int32 // see [Chart]
	assignor string
	settled  bool
	members  []upgraded // for each member of the plan
}

type upgraded struct {
	topics []string
	rack   *string
	epoch  int32 // at the old coordinator
	holds  partitions
	awaits bool // it may get more partitions in that epoch
}

type partitions map[partkey.Key]bool

func partitionsOf(a kmsg.Assignment) partitions {
	all := partitions{}
	for _, t := range a.TopicPartitions {
		for _, p := range t.Partitions {
			all[partkey.Of(t.Topic, p)] = true
		}
	}
	return all
}

func (all partitions) include(some partitions) bool {
	for p := range some {
		if !all[p] {
			return false
		}
	}
	return true
}

// assignment returns them as a classic leader would write them.
func (all partitions) assignment() []byte {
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

// Unfit says why a group can get no seats, or is empty.
func Unfit(g ConsumerGroup) string {
	const unknownType, classicType = -1, 0
	for _, m := range g.Members {
		switch {
		case m.MemberType == unknownType:
			return "they use group.protocol=consumer on a cluster older than Kafka 4.0"
		case m.MemberType == classicType:
			return "only some of them have group.protocol=consumer"
		case m.SubscribedTopicRegex != nil && *m.SubscribedTopicRegex != "": // a coordinator revokes all partitions until it has resolved one
			return "they subscribe by a regular expression that the brokers evaluate"
		}
	}
	return ""
}

// ErrRevoking says that a group has no plan until its members have sent their next heartbeats.
var ErrRevoking = errors.New("it is rebalancing, and it is not known who still reads some of its partitions")

// NewConsumerPlan is like [NewPlan], for a group that is not [Unfit].
func NewConsumerPlan(g ConsumerGroup, heard Heard, stored Timeouts, came *Chart, earlier *Plan) (*Plan, error) {
	if !slices.ContainsFunc(g.Members, func(m consumer) bool {
		_, sighted := heard[memberKey{g.Group, m.MemberID}]
		return sighted || came.Seat(m.MemberID) != nil
	}) {
		return nil, ErrUnheard
	}
	g.Members = slices.SortedFunc(slices.Values(g.Members), func(a, b consumer) int { return cmp.Compare(a.MemberID, b.MemberID) })
	holds, err := holdings(g, earlier)
	if err != nil {
		return nil, err
	}
	u := &Upgrade{assignor: g.AssignorName, settled: g.State == "Stable"}
	p := &Plan{Group: g.Group, Type: "consumer", Protocol: beforeUpgrade, Upgrade: u}
	for i, m := range g.Members {
		names, shown := consumerNames(m, came)
		u.base = max(u.base, shown)
		terms := heard[memberKey{g.Group, m.MemberID}].Terms
		if seat := came.Seat(m.MemberID); seat != nil {
			if terms.Protocols == nil {
				terms = seat.Terms
			}
			u.settled = u.settled && (!came.Unsettled || m.MemberEpoch != came.Generation) // its client may not have heard yet
		}
		u.members = append(u.members, upgraded{
			topics: slices.Sorted(slices.Values(m.SubscribedTopics)), rack: m.RackID, epoch: m.MemberEpoch, holds: holds[i],
			awaits: m.MemberEpoch == g.AssignmentEpoch && !holds[i].include(partitionsOf(m.TargetAssignment)),
		})
		p.Members = append(p.Members, Member{
			// A made-up instance id keeps the members' order, by which the range assignor deals.
			Names: names, Terms: terms, Client: m.ClientID, Instance: cmp.Or(m.InstanceID, new(marker+m.MemberID)),
			Metadata: (&kmsg.ConsumerMemberMetadata{Topics: u.members[i].topics}).AppendTo(nil), Assignment: holds[i].assignment(),
		})
	}
	p.fillTerms(stored)
	return p, nil
}

// consumerNames returns the names for a member's seat, and the highest epoch that its client may have.
func consumerNames(m consumer, came *Chart) (names []Name, shown int32) {
	names = []Name{{m.MemberID, max(m.MemberEpoch, 1)}}
	seat := came.Seat(m.MemberID)
	if seat == nil || len(seat.Names) == 0 {
		return names, names[0].Generation
	}
	client := seat.Names[len(seat.Names)-1]
	shown = came.Base + names[0].Generation
	if m.MemberEpoch != came.Generation { // otherwise the client may not have sent a heartbeat since it came
		client.Generation = shown
	}
	return append(names, client), shown
}

// holdings returns the partitions that each member may still read.
//
// Before Kafka 4.3, a coordinator doesn't tell those that a member has been asked to give up (W45). Such a member is behind the
// group's epoch, and has kept its own since it last had them.
func holdings(g ConsumerGroup, earlier *Plan) (holds []partitions, _ error) {
	assigned := partitions{}
	wanted := partitions{}
	for i, m := range g.Members {
		holds = append(holds, partitionsOf(m.Assignment))
		maps.Copy(assigned, holds[i])
		maps.Copy(wanted, partitionsOf(m.TargetAssignment))
	}
	if g.Epoch == g.AssignmentEpoch && assigned.include(wanted) {
		return holds, nil
	}
	before := map[string]upgraded{}
	for i := 0; earlier != nil && earlier.Upgrade != nil && i < len(earlier.Members); i++ {
		before[earlier.Members[i].Names[0].ID] = earlier.Upgrade.members[i]
	}
	for i, m := range g.Members {
		if m.MemberEpoch == g.AssignmentEpoch || m.MemberEpoch == awayEpoch {
			continue
		}
		was, known := before[m.MemberID]
		if !known || was.epoch != m.MemberEpoch || was.awaits {
			return nil, ErrRevoking
		}
		for p := range was.holds {
			if !assigned[p] {
				holds[i][p] = true
			}
		}
	}
	return holds, nil
}

// Replace returns the heartbeat that upgrades a member's seat, which keeps its id.
func (p *Plan) Replace(member int, id string) *kmsg.ConsumerGroupHeartbeatRequest {
	m := p.Upgrade.members[member]
	q := p.enter(id, m.topics)
	q.RebalanceTimeoutMillis = p.Members[member].RebalanceMillis
	q.InstanceID = p.Members[member].Instance
	q.RackID = m.rack
	if p.Upgrade.assignor != "" {
		q.ServerAssignor = &p.Upgrade.assignor
	}
	return q
}

func (p *Plan) enter(id string, topics []string) *kmsg.ConsumerGroupHeartbeatRequest {
	return &kmsg.ConsumerGroupHeartbeatRequest{
		Group: p.Group, MemberID: id, MemberEpoch: joinEpoch, RebalanceTimeoutMillis: usualRebalanceMillis,
		SubscribedTopicNames: append([]string{}, topics...), Topics: []kmsg.ConsumerGroupHeartbeatRequestTopic{},
	}
}

// Kept returns the chart of upgraded seats that their coordinator may have assigned anew. It fails unless they all have the group's
// epoch, and whatever their clients may read.
func (p *Plan) Kept(ids []string, g ConsumerGroup) (c Chart, ok bool) {
	c = p.Chart(ids, g.Epoch)
	for _, m := range g.Members {
		i := slices.Index(ids, m.MemberID)
		has := partitionsOf(m.Assignment)
		if i < 0 || m.MemberEpoch != g.Epoch || !has.include(p.Upgrade.members[i].holds) {
			return c, false
		}
		c.Unsettled = c.Unsettled || len(has) > len(p.Upgrade.members[i].holds)
	}
	return c, len(g.Members) == len(ids)
}

// Topics returns those that the members subscribe to.
func (u *Upgrade) Topics() (all []string) {
	for _, m := range u.members {
		all = append(all, m.topics...)
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// Last returns the heartbeats that follow the upgrade, in their order. size counts a topic's partitions on the new cluster.
//
// The seat of a static member that is restarting leaves as that member has. And the new coordinator takes the seats' assignment for
// final, so a member joins and leaves if the old one had not finished, or had not yet noticed new partitions.
func (p *Plan) Last(ids []string, size func(topic string) int) (all []*kmsg.ConsumerGroupHeartbeatRequest) {
	held := map[string]int{}
	for i, m := range p.Upgrade.members {
		for of := range m.holds {
			held[of.Topic]++
		}
		if m.epoch == awayEpoch {
			all = append(all, &kmsg.ConsumerGroupHeartbeatRequest{
				Group:       p.Group,
				MemberID:    ids[i],
				MemberEpoch: awayEpoch,
				InstanceID:  p.Members[i].Instance,
			})
		}
	}
	if !p.Upgrade.settled || slices.ContainsFunc(p.Upgrade.Topics(), func(topic string) bool { return held[topic] < size(topic) }) {
		const id = marker + "rebalance"
		all = append(all, p.enter(id, nil), &kmsg.ConsumerGroupHeartbeatRequest{Group: p.Group, MemberID: id, MemberEpoch: leaveEpoch})
	}
	return all
}
