package seats

import (
	"cmp"
	"errors"
	"reflect"
	"slices"
	"strconv"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// ClassicGroup is a group that uses the classic protocol, as a DescribeGroups response describes it. The group's seats are planned from
// this description.
type ClassicGroup = kmsg.DescribeGroupsResponseGroup

// Stable reports whether a group is not rebalancing. The description of a rebalancing group contains no protocol, subscriptions or
// assignments.
func Stable(g ClassicGroup) bool { return g.State == "Stable" }

// Plan describes the seats to create on the destination for one running consumer group: a seat for each member, with the member's
// subscription and assignment. The seats' JoinGroup and SyncGroup requests are built from it.
type Plan struct {
	Group, Type string
	Protocol    string // the protocol (assignor) that the seats must elect
	Generation  int32  // the group has reached at least this generation on the source
	Members     []Member
	Leaderless  bool // the group's leader is unknown, so the first of Members may not be the leader
	// Rebalancing means that the group is rebalancing on the source, so the new coordinator must rebalance it too. For that purpose, the
	// last of Members is an extra seat without a client. The switch removes this seat just before the clients move, which starts the
	// rebalance.
	Rebalancing bool
	Upgrade     *Upgrade // nil for a classic group
}

// Member describes one seat in a [Plan], by the details of the group member that will take the seat over, such as its ids, subscription and
// assignment. The first Member of a plan becomes the group's leader.
type Member struct {
	Names []Name
	Terms
	Client               string
	Instance             *string
	Metadata, Assignment []byte
}

// These errors say why a group's seats can't be planned yet.
var (
	ErrMembersUnseen = errors.New("no front has heard of its members")
	ErrRebalancing   = errors.New("it is rebalancing, and no front has seen its members join")
)

// madeUpPrefix begins the names that Lockstep makes up.
//
// One such name is that of an extra protocol, which each seat lists last in its JoinGroup. Its purpose is to make the group rebalance when
// the seat's client sends JoinGroup. A coordinator doesn't always rebalance when a known member joins again, but it does if the member's
// list of protocols has changed. The client's list differs from the seat's, because it lacks the extra protocol.
const madeUpPrefix = "lockstep-"

// NewPlan plans a seat for each member of a classic group, even for a member that may be dead. Kafka behaves likewise: a newly elected
// coordinator gives a dead member another session.
//
// If an earlier switch has moved the group to the cluster that it is now leaving, localSeats holds the seats that this earlier switch
// created. The parameter earlier is the group's previous plan. Both may be nil.
func NewPlan(g ClassicGroup, known KnownMembers, stored Timeouts, localSeats *Mapping, earlier *Plan) (*Plan, error) {
	p := &Plan{Group: g.Group, Type: g.ProtocolType, Protocol: g.Protocol, Rebalancing: !Stable(g)}
	members := slices.SortedFunc(slices.Values(g.Members), func(a, b kmsg.DescribeGroupsResponseGroupMember) int {
		return cmp.Compare(a.MemberID, b.MemberID)
	})
	leaders := map[string]int32{} // by member id, the newest generation in which the member is known to have been the leader
	if localSeats != nil && len(localSeats.Seats) > 0 && !localSeats.Leaderless {
		leaders[localSeats.Seats[0].ID] = localSeats.Generation
	}
	for _, m := range members {
		s := known[memberKey{g.Group, m.MemberID}]
		p.Generation = max(p.Generation, s.Generation)
		leaders[s.Leader] = max(leaders[s.Leader], s.Generation)
		if localSeats.Seat(m.MemberID) != nil {
			// The member is a seat from the previous switch. If its client has sent no request since, no front knows the group generation.
			// But the group has reached at least the generation in which that seat was created.
			p.Generation = max(p.Generation, localSeats.Generation)
		}
	}
	if p.Generation == 0 {
		return nil, ErrMembersUnseen
	}
	slices.SortStableFunc(members, func(a, b kmsg.DescribeGroupsResponseGroupMember) int {
		return cmp.Compare(leaders[b.MemberID], leaders[a.MemberID])
	})
	p.Leaderless = len(members) > 1 && leaders[members[0].MemberID] == 0
	for _, m := range members {
		p.Members = append(p.Members, p.planMember(m, known, localSeats))
	}
	p.defaultJoinSettings(stored)
	if p.Rebalancing {
		if err := p.completeRebalancing(earlier); err != nil {
			return nil, err
		}
	}
	return p, nil
}

func (p *Plan) planMember(d kmsg.DescribeGroupsResponseGroupMember, known KnownMembers, localSeats *Mapping) Member {
	s, seen := known[memberKey{p.Group, d.MemberID}]
	m := Member{
		Names: []Name{{d.MemberID, p.Generation}}, Terms: s.Terms,
		Client: d.ClientID, Instance: d.InstanceID, Metadata: d.ProtocolMetadata, Assignment: d.MemberAssignment,
	}
	seat := localSeats.Seat(d.MemberID)
	if seat == nil || len(seat.Names) == 0 {
		return m
	}
	if m.Protocols == nil {
		m.Terms = seat.Terms
	}
	if !seen || s.As != "" {
		old := seat.Names[len(seat.Names)-1]
		if s.As == seat.Names[0].ID {
			old = seat.Names[0]
		}
		if p.Generation > localSeats.Generation { // The client has missed a rebalance, so the only thing it may do is join again.
			old.Generation = fencedGeneration
		}
		m.Names = append(m.Names, old)
	}
	return m
}

// defaultJoinSettings fills in the timeouts and protocols that are missing because no front has seen a member's JoinGroup. It copies them
// from another member if possible, because the members of most groups run the same program. The parameter stored holds the longest timeouts
// that the ledger has for the group, and no filled-in timeout is shorter.
func (p *Plan) defaultJoinSettings(stored Timeouts) {
	usual := Terms{SessionMillis: defaultSessionMillis, RebalanceMillis: defaultRebalanceMillis}
	if i := slices.IndexFunc(p.Members, func(m Member) bool { return m.Protocols != nil }); i >= 0 {
		usual = p.Members[i].Terms
	} else if p.Protocol != "" {
		usual.Protocols = []string{p.Protocol}
	}
	usual.SessionMillis = max(usual.SessionMillis, stored.SessionMillis)
	usual.RebalanceMillis = max(usual.RebalanceMillis, stored.RebalanceMillis)
	for i := range p.Members {
		if p.Members[i].Protocols == nil {
			p.Members[i].Terms = usual
		}
	}
}

// completeRebalancing fills in what DescribeGroups omits for a rebalancing group. The protocol comes from a member's JoinGroup or from the
// earlier plan. An unknown subscription is left empty, because every client will join again and replace it.
//
// completeRebalancing also adds an extra seat without a client. The switch later removes that seat, to start a rebalance at the new
// coordinator.
func (p *Plan) completeRebalancing(earlier *Plan) error {
	metadata := map[string][]byte{}
	if earlier != nil {
		p.Protocol = earlier.Protocol
		for _, m := range earlier.clients() {
			metadata[m.Names[0].ID] = m.Metadata
		}
	}
	if known := p.Members[0].Protocols; len(known) > 0 {
		p.Protocol = known[0]
	}
	if p.Protocol == "" { // a client that shares no protocol with the seats would get a fatal error
		return ErrRebalancing
	}
	nothing := new(kmsg.ConsumerMemberMetadata).AppendTo(nil)
	for i := range p.Members {
		m := &p.Members[i]
		m.Metadata = metadata[m.Names[0].ID]
		if m.Metadata == nil || slices.Equal(m.Metadata, nothing) {
			m.Metadata = nothing
			if m.Instance != nil {
				// This seat has a made-up empty subscription, which must not reach the assignor. But if the client misses the rebalance, a
				// static seat stays in the group until its session expires. So the rebalance is allowed to last longer than the session.
				m.RebalanceMillis = max(m.RebalanceMillis, 2*m.SessionMillis)
			}
		}
	}
	p.Members = append(p.Members, Member{Client: madeUpPrefix + "rebalance", Terms: p.Members[0].Terms, Metadata: nothing})
	return nil
}

func (p *Plan) clients() []Member {
	if p.Rebalancing {
		return p.Members[:len(p.Members)-1]
	}
	return p.Members
}

// Equal reports whether two plans describe the same seats. Either plan may be nil.
func (p *Plan) Equal(o *Plan) bool { return reflect.DeepEqual(p, o) }

// JoinRequest returns the JoinGroup request for a member's seat. id is empty when the seat first joins. Joining again with a different
// value of round starts a new group generation.
func (p *Plan) JoinRequest(member int, id string, round int32) *kmsg.JoinGroupRequest {
	m := p.Members[member]
	// Version 3 is used because from version 4 on, a dynamic member's first JoinGroup only returns a member id. If Lockstep died at that
	// point, the group would wait for a member that nobody can list or remove.
	q := &kmsg.JoinGroupRequest{
		Version: 3, Group: p.Group, MemberID: id, InstanceID: m.Instance, ProtocolType: p.Type,
		SessionTimeoutMillis: m.SessionMillis, RebalanceTimeoutMillis: m.RebalanceMillis,
	}
	if m.Instance != nil {
		q.Version = 5
	}
	others := slices.DeleteFunc(slices.Clone(m.Protocols), func(name string) bool { return name == p.Protocol })
	for _, name := range slices.Concat([]string{p.Protocol}, others) {
		q.Protocols = append(q.Protocols, kmsg.JoinGroupRequestProtocol{Name: name, Metadata: m.Metadata})
	}
	q.Protocols = append(q.Protocols, kmsg.JoinGroupRequestProtocol{Name: madeUpPrefix + strconv.Itoa(int(round))})
	return q
}

// SyncRequest returns the SyncGroup request for a member's seat. ids holds the member ids of all seats.
func (p *Plan) SyncRequest(member int, ids []string, generation int32) *kmsg.SyncGroupRequest {
	q := &kmsg.SyncGroupRequest{
		Version:    3,
		Group:      p.Group,
		Generation: generation,
		MemberID:   ids[member],
		InstanceID: p.Members[member].Instance,
	}
	for i := 0; member == 0 && i < len(ids); i++ {
		q.GroupAssignment = append(q.GroupAssignment, kmsg.SyncGroupRequestGroupAssignment{
			MemberID:         ids[i],
			MemberAssignment: p.Members[i].Assignment,
		})
	}
	return q
}

// Mapping returns which seat belongs to which client, for the proxy to translate the clients' requests. ids holds the member ids that the
// coordinator has given the seats, and generation is the group generation in which the seats joined.
func (p *Plan) Mapping(ids []string, generation int32) Mapping {
	c := Mapping{Generation: generation, Leaderless: p.Leaderless}
	if p.Upgrade != nil {
		c.EpochBase = p.Upgrade.epochBase
		c.AssignmentMayDiffer = !p.Upgrade.stable
	}
	for i, m := range p.clients() {
		c.Seats = append(c.Seats, Seat{ID: ids[i], Names: m.Names, Terms: m.Terms})
	}
	return c
}
