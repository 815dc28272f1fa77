package proxy

import (
	"context"
	"encoding/binary"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/members/seats"
	"github.com/lockstep-kafka/lockstep/internal/timing"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/switched"
)

// After a switch, a consumer goes on using its old member id, and the proxy replaces that id with the id of the consumer's seat. Every
// listener does this, not only a front, because the consumer may keep running after the mirror and its front have been removed. The request
// still goes over the client's own connection, so the broker applies that client's ACLs.

// Members returns the table of the group members that the proxy has seen on the source or on the destination.
func (f *Front) Members(side epoch.Side) *seats.MemberTable { return &f.clusterOn(side).members }

// Issued implements [moved.Members]. It reports whether the member id is known on this cluster, from a response or as a seat.
func (c *cluster) Issued(group, member string) bool {
	return c.members.Has(group, member) || c.seats.Seats(group).Seat(member) != nil
}

// Seated implements [moved.Members]. It reports whether the last switch has created seats for the group's members on this cluster. If so,
// the group has no stale members from the last time that the clients used this cluster. Attempts at a switch are numbered, and the ledger
// stores which attempt has created a group's seats.
func (c *cluster) Seated(group string) bool {
	g := c.seats.Group(group)
	if g == nil {
		return false
	}
	clients := c.seats.View.ClientLocation(g.Mirror)
	switch clients.Attempt {
	case g.Number:
		// The newest attempt of a switch has made the seats.
		return true
	case g.Number + 1:
		// One more attempt has followed. The seats are still valid if that attempt has moved no client, because it is still under way or
		// was given up.
		return clients.Moving || clients.Aborted
	}
	return false
}

// movesMembers reports whether a switch creates seats for the consumers that use this session's front. Lockstep creates seats only if both
// clusters have a ledger.
func (s *session) movesMembers() bool { return s.front != nil && s.front.sourceLedger != nil }

// needsMember reports whether a request must be buffered because it may come from a group member. The proxy may then have to replace the
// member id with a seat's id, remember the member for a later switch, or edit the response (translateMember).
func (s *session) needsMember(h requestHead) bool {
	switch {
	case !s.frontState.heartbeatSince.IsZero():
		return true
	case h.key == protocol.KeyStreamsGroupHeartbeat:
		return s.expectsEvictedStreams()
	case !seats.HasMemberID(h.key, h.version), s.listener.inProcess != nil:
		return false
	case s.movesMembers() && seats.ConfirmsMembership(h.key):
		return true
	}
	return s.route.seats.HasGroups() || s.expectsEvicted()
}

// translateMember replaces the member id in a buffered request with the id of the member's seat. When the response arrives, the member's
// state is stored in the cluster's table of members.
func (s *session) translateMember(x *exchange) {
	r, body := s.route, x.frame[x.hdr.HeaderLen:]
	if s.heartbeatOverdue() {
		x.responseEdit = x.responseEdit.Then(func([]byte) ([]byte, error) {
			return switched.NotCoordinatorResponse(x.hdr.Key, x.hdr.Version), nil
		})
	}
	s.frontState.heartbeatSince = time.Time{}
	if x.hdr.Key == protocol.KeyStreamsGroupHeartbeat {
		s.protectStreams(x, body)
		return
	}
	q := seats.ParseRequest(x.hdr.Key, x.hdr.Version, body)
	if q == nil || s.listener.inProcess != nil {
		return
	}
	if translated := q.Translate(r.seats.Seats(q.Group), body); translated != nil {
		x.replace(translated)
	}
	if q.NeedsResponse() {
		x.responseEdit = x.responseEdit.Then(func(response []byte) ([]byte, error) {
			response, member := q.TranslateResponse(response,
				s.movesMembers() && (s.front.routing.Load().level != levelOpen || s.outdated(r)))
			if member != nil {
				r.members.Note(*member, time.Now())
				s.frontState.evicted.MarkAccepted(member)
			}
			return response, nil
		})
	}
	s.protectEvicted(x, q, body)
}

// readSeats reads a cluster's ledger to its end, when a front begins to pass its clients to that cluster. Meanwhile, the requests of group
// members wait. The seats may be in a different ledger partition than the entry that has made the front move, so this instance may not have
// read them yet. A member would be evicted if its request passed before its seat was read.
func (p *Proxy) readSeats(r *route) {
	r.seatsUnread.Store(true)
	asked := time.Now()
	p.background(func(ctx context.Context) {
		ctx, cancel := context.WithTimeout(ctx, timing.Lease)
		defer cancel()
		// The result is not needed, because each request looks up its own seat. After a timeout the requests pass too, because a longer
		// wait would end the members' sessions anyway.
		_, _ = r.seats.View.Sync(ctx, asked)
		r.seatsUnread.Store(false)
		for _, l := range p.pool.loops {
			l.Post(func() {
				for s := range l.sessions {
					if s.route == r && s.frontState.waiting {
						s.frontChanged()
					}
				}
			})
		}
	})
}

// awaitsSeats reports whether the frame at the start of b must wait until readSeats has read the ledger.
func (s *session) awaitsSeats(b []byte) bool {
	const at = protocol.FrameSizeLen
	return s.route.seatsUnread.Load() && (len(b) < at+4 || seats.HasMemberID(int16(binary.BigEndian.Uint16(b[at:])),
		int16(binary.BigEndian.Uint16(b[at+2:]))))
}
