// Package seats has the rules by which the members of a consumer group move to another cluster. It does no I/O.
//
// A coordinator chooses its members' ids and the group generation, so the old values can't be set on the other cluster. Before a planned
// switch, Lockstep therefore joins the group on the other cluster once for each member, and gives each such seat the member's assignment.
// After the switch, proxies put the seat's id and generation into the member's requests. A classic member learns the seat's id at its next
// rebalance.
//
//   - member_table.go keeps what fronts learn from the members' requests, because DescribeGroups omits some details. timeouts.go selects
//     the timeouts that are stored in the ledger.
//   - plan.go decides which seats a classic group needs, and consumer_protocol.go does so for the consumer protocol (KIP-848).
//   - seats.go finds the seat that a request is for, and request.go rewrites the request. consumer_protocol_heartbeat.go translates the
//     heartbeats of the consumer protocol.
//   - eviction.go describes what happens to a group that gets no seats.
//   - failover.go has the rules for the members that a failover evicts, and failover_libraries.go says to which clients they apply.
//     streams.go has a rule for groups with group.protocol=streams, whose members are evicted by every switch.
package seats

import (
	"math"
	"slices"
)

// Name is the member id and group generation by which a request identifies a group member. The proxy translates a moved client's Name to
// the Name of its seat. With the consumer protocol, Generation is the member epoch.
type Name struct {
	ID         string `json:"id"`
	Generation int32  `json:"generation"`
}

// Terms are the settings in a group member's JoinGroup request that DescribeGroups omits: the timeouts and the supported protocols
// (assignors). The member's seat joins with the same settings. They are zero if unknown.
type Terms struct {
	SessionMillis   int32    `json:"session_ms,omitempty"`
	RebalanceMillis int32    `json:"rebalance_ms,omitempty"`
	Protocols       []string `json:"protocols,omitempty"`
}

// Seat is a group member that Lockstep has created on the destination before a switch, for one consumer to take over. It pairs the seat's
// member id with the old ids under which the consumer may send requests.
type Seat struct {
	ID string `json:"id"`
	// Names lists the member ids and generations that this seat's consumer may send. The first entry is the one that the old cluster's
	// coordinator knew. If an earlier switch had moved the consumer to the old cluster, the consumer may still send its id from before that
	// switch. A second entry then holds that id.
	Names []Name `json:"names"`
	Terms
}

// Mapping lists the seats of one consumer group, each with the old member id and generation of its consumer. After a switch, the proxy uses
// it to translate the consumers' requests for the new coordinator.
type Mapping struct {
	Generation int32  `json:"generation,omitempty"`
	Seats      []Seat `json:"seats,omitempty"` // the first seat is the group's leader
	// Leaderless means that the switch didn't know which client led the group on the old cluster. The seat that leads the group on the new
	// cluster may therefore belong to a different client.
	Leaderless bool `json:"leaderless,omitempty"`
	// EpochBase is 0 for a classic group. With the consumer protocol, it is the highest member epoch that a client may have had on the old
	// cluster. The proxy adds it to the epochs that clients see, so that no new epoch equals an old epoch.
	EpochBase int32 `json:"base,omitempty"`
	// AssignmentMayDiffer means that a client of the consumer protocol may have different partitions from its seat. The client must then be
	// sent its whole assignment.
	AssignmentMayDiffer bool `json:"unsettled,omitempty"`
}

// fencedGeneration is a group generation that no group reaches, so coordinators refuse every request that has it. The proxy puts it into
// the requests of a member with an outdated generation (a zombie). If the proxy passed the outdated generation on, it might by chance be
// the valid generation on the new cluster.
const fencedGeneration = math.MaxInt32

// Seat returns the seat with the given member id, or nil. c may be nil.
func (c *Mapping) Seat(id string) *Seat {
	for i := 0; c != nil && i < len(c.Seats); i++ {
		if c.Seats[i].ID == id {
			return &c.Seats[i]
		}
	}
	return nil
}

// HasSeatFor reports whether a consumer has a seat. id is the member id that the consumer had on the cluster that it has left. c may be
// nil.
func (c *Mapping) HasSeatFor(id string) bool {
	return c != nil && slices.ContainsFunc(c.Seats, func(s Seat) bool { return len(s.Names) > 0 && s.Names[0].ID == id })
}

// generationOrder says whether the group generation in a client's request is the expected one, an older one or a newer one. The expected
// generation is the one that the client had on the old cluster when its seat was created. The proxy uses the result to tell current members
// from zombies, and from members that must join again.
type generationOrder uint8

const (
	sameGeneration generationOrder = iota
	behindSeat
	// aheadOfSeat means that the client has a newer generation of the old cluster than the one for which its seat was created. That happens
	// if a JoinGroup that was forwarded before the switch was FENCED gets its response late. The client is not a zombie, so it may commit.
	// But its seat doesn't have the assignment of the newer generation.
	aheadOfSeat
)

// translate takes the member id and generation that a client has sent after a switch, and returns those of the client's seat. The second
// result says whether the client's generation is older or newer than it was when the seat was created. If the client has no seat, its
// values are returned unchanged.
func (c *Mapping) translate(client Name) (Name, generationOrder) {
	for i := range c.Seats {
		for _, known := range c.Seats[i].Names {
			switch {
			case known.ID != client.ID:
			case c.EpochBase > 0 && client.Generation <= joinEpoch:
				return Name{c.Seats[i].ID, client.Generation}, sameGeneration
			case c.EpochBase > 0 && client.Generation > c.EpochBase:
				return Name{c.Seats[i].ID, client.Generation - c.EpochBase}, sameGeneration
			case client.Generation < known.Generation:
				return Name{c.Seats[i].ID, fencedGeneration}, behindSeat
			case client.Generation > known.Generation:
				return Name{c.Seats[i].ID, c.Generation}, aheadOfSeat
			default:
				return Name{c.Seats[i].ID, c.Generation}, sameGeneration
			}
		}
	}
	return client, sameGeneration
}
