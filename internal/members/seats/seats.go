// Package seats has the rules by which the members of a group move to another cluster. It does no I/O.
//
// A coordinator chooses its members' ids and the group's generation, so the other cluster can't be told the old ones. Before a
// planned switch, Lockstep joins the group there once for each member, and gives each such seat that member's assignment. From then
// on, proxies put the seat's id and generation into the member's requests. A classic member learns that id at its next rebalance.
//
//   - member_table.go keeps what fronts hear of the members, because DescribeGroups tells too little. timeouts.go picks what of that is
//     stored.
//   - plan.go decides which seats a classic group needs, and consumer_protocol.go does so for the consumer protocol (KIP-848).
//   - seats.go says which seat a request is for, and request.go changes the request. consumer_protocol_heartbeat.go adds what that protocol
//     needs.
//   - eviction.go tells what happens to a group that gets no seats.
//   - failover.go has the rules for the members that a failover evicts, and failover_libraries.go says to which clients they apply.
//     streams.go has one for Kafka Streams, whose members every move evicts.
package seats

import (
	"math"
	"slices"
)

// Name is how a request names a member.
type Name struct {
	ID         string `json:"id"`
	Generation int32  `json:"generation"`
}

// Terms are the parts of a member's JoinGroup that DescribeGroups omits. They are zero if they are not known.
type Terms struct {
	SessionMillis   int32    `json:"session_ms,omitempty"`
	RebalanceMillis int32    `json:"rebalance_ms,omitempty"`
	Protocols       []string `json:"protocols,omitempty"`
}

// Seat is a member that Lockstep has made for a client.
type Seat struct {
	ID string `json:"id"`
	// Names has the member's name on the cluster that it has left. If that was a seat too, the name that the client still uses follows.
	Names []Name `json:"names"`
	Terms
}

// Chart has the seats of one group.
type Chart struct {
	Generation int32  `json:"generation,omitempty"`
	Seats      []Seat `json:"seats,omitempty"` // the first one leads the group
	// Leaderless says that the first seat may not be that of the client which takes itself for the leader.
	Leaderless bool `json:"leaderless,omitempty"`
	// Base is 0 for a classic group. With the consumer protocol, it is the highest epoch that a client may have brought along. Clients
	// see their seats' epochs raised by it, so that no new epoch equals an old one.
	Base int32 `json:"base,omitempty"`
	// Unsettled says that such a client may have other partitions than its seat, so that it must hear its whole assignment.
	Unsettled bool `json:"unsettled,omitempty"`
}

// fenced is a generation that no group reaches. A zombie's own might equal that of the seats by chance.
const fenced = math.MaxInt32

// Seat returns the seat with an id, or nil. c may be nil.
func (c *Chart) Seat(id string) *Seat {
	for i := 0; c != nil && i < len(c.Seats); i++ {
		if c.Seats[i].ID == id {
			return &c.Seats[i]
		}
	}
	return nil
}

// Replaces reports whether a member of the other cluster has got a seat. c may be nil.
func (c *Chart) Replaces(id string) bool {
	return c != nil && slices.ContainsFunc(c.Seats, func(s Seat) bool { return len(s.Names) > 0 && s.Names[0].ID == id })
}

// standing compares a client's generation with the one for which its seat was made.
type standing uint8

const (
	level standing = iota
	behind
	// A client may be ahead of its seat, because a JoinGroup that has passed before the fence can be answered at any time. It is no
	// zombie then, so it may commit. But the seat lacks the assignment of that generation.
	ahead
)

// translate returns the name under which the coordinator knows a client.
func (c *Chart) translate(client Name) (Name, standing) {
	for i := range c.Seats {
		for _, known := range c.Seats[i].Names {
			switch {
			case known.ID != client.ID:
			case c.Base > 0 && client.Generation <= joinEpoch:
				return Name{c.Seats[i].ID, client.Generation}, level
			case c.Base > 0 && client.Generation > c.Base:
				return Name{c.Seats[i].ID, client.Generation - c.Base}, level
			case client.Generation < known.Generation:
				return Name{c.Seats[i].ID, fenced}, behind
			case client.Generation > known.Generation:
				return Name{c.Seats[i].ID, c.Generation}, ahead
			default:
				return Name{c.Seats[i].ID, c.Generation}, level
			}
		}
	}
	return client, level
}
