package seats

import (
	"cmp"
	"errors"
	"reflect"
	"slices"
	"strconv"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// Group is a classic group as its coordinator describes it.
type Group = kmsg.DescribeGroupsResponseGroup

// Stable reports whether a group is not rebalancing. Otherwise it tells neither protocol, subscriptions nor assignments.
func Stable(g Group) bool { return g.State == "Stable" }

// Plan describes the seats that a group needs.
type Plan struct {
	Group, Type string
	Protocol    string // the one that the seats are to elect
	Generation  int32  // that the group has reached, at least
	Members     []Member
	Leaderless  bool // see [Chart]
	// Rebalancing says that the last of Members stands for no client. When it leaves, the rebalance goes on at the new coordinator.
	Rebalancing bool
	Upgrade     *Upgrade // nil for a classic group
}

// Member is a client in a [Plan]. The first one leads.
type Member struct {
	Names []Name
	Terms
	Client               string
	Instance             *string
	Metadata, Assignment []byte
}

// These errors say why a group has no plan yet.
var (
	ErrUnheard   = errors.New("no front has heard of its members")
	ErrUnsettled = errors.New("it is rebalancing, and no front has seen its members join")
)

// marker begins the name of a made-up protocol, which each seat lists last. A coordinator rebalances if a member joins with other
// protocols than before. So a client's JoinGroup is never answered with its seat's generation, whether or not that seat leads.
const marker = "lockstep-"

// NewPlan gives each member a seat. So does a new coordinator after an election, at which a dead member gets another session too.
//
// came has the seats that the group has got on its present cluster, and earlier is its previous plan. Both may be nil.
func NewPlan(g Group, heard Heard, stored Timeouts, came *Chart, earlier *Plan) (*Plan, error) {
	p := &Plan{Group: g.Group, Type: g.ProtocolType, Protocol: g.Protocol, Rebalancing: !Stable(g)}
	members := slices.SortedFunc(slices.Values(g.Members), func(a, b kmsg.DescribeGroupsResponseGroupMember) int {
		return cmp.Compare(a.MemberID, b.MemberID)
	})
	leaders := map[string]int32{} // the newest generation that each is known to have led
	if came != nil && len(came.Seats) > 0 && !came.Leaderless {
		leaders[came.Seats[0].ID] = came.Generation
	}
	for _, m := range members {
		s := heard[memberKey{g.Group, m.MemberID}]
		p.Generation = max(p.Generation, s.Generation)
		leaders[s.Leader] = max(leaders[s.Leader], s.Generation)
		if came.Seat(m.MemberID) != nil { // its client may not have sent anything since it came
			p.Generation = max(p.Generation, came.Generation)
		}
	}
	if p.Generation == 0 {
		return nil, ErrUnheard
	}
	slices.SortStableFunc(members, func(a, b kmsg.DescribeGroupsResponseGroupMember) int {
		return cmp.Compare(leaders[b.MemberID], leaders[a.MemberID])
	})
	p.Leaderless = len(members) > 1 && leaders[members[0].MemberID] == 0
	for _, m := range members {
		p.Members = append(p.Members, p.member(m, heard, came))
	}
	p.fillTerms(stored)
	if p.Rebalancing {
		if err := p.fillHidden(earlier); err != nil {
			return nil, err
		}
	}
	return p, nil
}

func (p *Plan) member(d kmsg.DescribeGroupsResponseGroupMember, heard Heard, came *Chart) Member {
	s, sighted := heard[memberKey{p.Group, d.MemberID}]
	m := Member{
		Names: []Name{{d.MemberID, p.Generation}}, Terms: s.Terms,
		Client: d.ClientID, Instance: d.InstanceID, Metadata: d.ProtocolMetadata, Assignment: d.MemberAssignment,
	}
	seat := came.Seat(d.MemberID)
	if seat == nil || len(seat.Names) == 0 {
		return m
	}
	if m.Protocols == nil {
		m.Terms = seat.Terms
	}
	if !sighted || s.As != "" {
		old := seat.Names[len(seat.Names)-1]
		if s.As == seat.Names[0].ID {
			old = seat.Names[0]
		}
		if p.Generation > came.Generation { // it has missed a rebalance, so it may only join again
			old.Generation = fenced
		}
		m.Names = append(m.Names, old)
	}
	return m
}

// fillTerms gives the members whose JoinGroup is not known the terms of another, because most groups run one program. Their
// timeouts are at least the group's stored ones.
func (p *Plan) fillTerms(stored Timeouts) {
	usual := Terms{SessionMillis: usualSessionMillis, RebalanceMillis: usualRebalanceMillis}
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

// fillHidden makes up what a rebalancing group doesn't tell. Every client will join again, and replace it.
func (p *Plan) fillHidden(earlier *Plan) error {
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
		return ErrUnsettled
	}
	nothing := new(kmsg.ConsumerMemberMetadata).AppendTo(nil)
	for i := range p.Members {
		m := &p.Members[i]
		m.Metadata = metadata[m.Names[0].ID]
		if m.Metadata == nil || slices.Equal(m.Metadata, nothing) {
			m.Metadata = nothing
			if m.Instance != nil { // an absent static member outlasts a rebalance, but no assignor may see this subscription
				m.RebalanceMillis = max(m.RebalanceMillis, 2*m.SessionMillis)
			}
		}
	}
	p.Members = append(p.Members, Member{Client: marker + "rebalance", Terms: p.Members[0].Terms, Metadata: nothing})
	return nil
}

func (p *Plan) clients() []Member {
	if p.Rebalancing {
		return p.Members[:len(p.Members)-1]
	}
	return p.Members
}

// Equal reports whether the seats of one plan serve the other. Either may be nil.
func (p *Plan) Equal(o *Plan) bool { return reflect.DeepEqual(p, o) }

// Join returns the JoinGroup for a member's seat, whose id is empty at first. Each round of a seat begins a new generation.
func (p *Plan) Join(member int, id string, round int32) *kmsg.JoinGroupRequest {
	m := p.Members[member]
	// From version 4 on, a dynamic member first gets only its id. If Lockstep died then, the group would wait for a member that
	// nobody can list or remove.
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
	q.Protocols = append(q.Protocols, kmsg.JoinGroupRequestProtocol{Name: marker + strconv.Itoa(int(round))})
	return q
}

// Sync returns the SyncGroup for a member's seat. ids has those of all seats.
func (p *Plan) Sync(member int, ids []string, generation int32) *kmsg.SyncGroupRequest {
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

// Chart returns the result of a plan.
func (p *Plan) Chart(ids []string, generation int32) Chart {
	c := Chart{Generation: generation, Leaderless: p.Leaderless}
	if p.Upgrade != nil {
		c.Base = p.Upgrade.base
		c.Unsettled = !p.Upgrade.settled
	}
	for i, m := range p.clients() {
		c.Seats = append(c.Seats, Seat{ID: ids[i], Names: m.Names, Terms: m.Terms})
	}
	return c
}
