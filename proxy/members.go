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

// Every listener replaces the member ids of moved consumers with the ids of their seats, because clients outlive a mirror and its front.
// The request still goes over the client's own connection, so the broker applies that client's ACLs.

// Members returns the table of the group members that the proxy has seen on the source or on the destination.
func (f *Front) Members(side epoch.Side) *seats.MemberTable { return &f.clusterOn(side).members }

// Issued implements [moved.Members]. It reports whether the member id is known on this cluster, from a response or as a seat.
func (c *cluster) Issued(group, member string) bool {
	return c.members.Has(group, member) || c.seats.Seats(group).Seat(member) != nil
}

// Seated implements [moved.Members]. It reports whether the last switch has moved the group's members to seats on this cluster. The cluster
// then has no members left from an earlier time. Each attempt at a switch has a number, and g.Number is the attempt that has created the
// group's seats.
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

// movesMembers reports whether a switch moves the session's group members to seats. That is the case if the session has a front whose
// source has a ledger too.
func (s *session) movesMembers() bool { return s.front != nil && s.front.sourceLedger != nil }

// needsMember reports whether a request must be buffered for translateMember.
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

// readSeats makes group requests wait after a front has opened to a cluster, until that cluster's ledger has been read to its end. The
// seats and the switch's decision are in different partitions of the ledger, so the seats may be read later. A member would be evicted if
// its request passed before its seat was read.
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
