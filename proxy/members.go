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

// Every listener translates members to their seats, because clients outlive a mirror and its front. The request still goes over
// the client's own connection, so the broker authorises it as that client's.

// Members returns what the proxy has heard of the groups' members on one side.
func (f *Front) Members(side epoch.Side) *seats.Roll { return &f.clusterOn(side).roll }

// Issued implements [moved.Members].
func (c *cluster) Issued(group, member string) bool {
	return c.roll.Has(group, member) || c.seats.Chart(group).Seat(member) != nil
}

// Seated implements [moved.Members]. It reports whether the group has brought its members along at the last switch, so that this
// cluster has none left from an earlier time. Each try of a switch is a numbered attempt, and g.Number is the one that has made the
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
		// One more attempt has followed. It has moved no client while it is under way, or if it has been given up.
		return clients.Moving || clients.Aborted
	}
	return false
}

// movesMembers reports whether the session's front is at two sites.
func (s *session) movesMembers() bool { return s.front != nil && s.front.twin != nil }

// needsMember reports whether a request must be buffered for seatMember.
func (s *session) needsMember(h requestHead) bool {
	switch {
	case !s.visit.beatHeld.IsZero():
		return true
	case h.key == protocol.KeyStreamsGroupHeartbeat:
		return s.expectsEvictedStreams()
	case !seats.NamesMember(h.key, h.version), s.listener.inner != nil:
		return false
	case s.movesMembers() && seats.KeepsMember(h.key):
		return true
	}
	return s.route.seats.Any() || s.expectsEvicted()
}

// seatMember puts a member's seat into a whole request, and notes what the answer tells of the member.
func (s *session) seatMember(x *exchange) {
	r, body := s.route, x.frame[x.hdr.HeaderLen:]
	if s.beatOverdue() {
		x.amend = x.amend.Then(func([]byte) ([]byte, error) { return switched.Resigned(x.hdr.Key, x.hdr.Version), nil })
	}
	s.visit.beatHeld = time.Time{}
	if x.hdr.Key == protocol.KeyStreamsGroupHeartbeat {
		s.spareStreams(x, body)
		return
	}
	q := seats.Read(x.hdr.Key, x.hdr.Version, body)
	if q == nil || s.listener.inner != nil {
		return
	}
	if translated := q.Translate(r.seats.Chart(q.Group), body); translated != nil {
		x.replace(translated)
	}
	if q.NeedsAnswer() {
		x.amend = x.amend.Then(func(answer []byte) ([]byte, error) {
			answer, heard := q.Answer(answer, s.movesMembers() && (s.front.routing.Load().level != levelOpen || s.outdated(r)))
			if heard != nil {
				r.roll.Note(*heard, time.Now())
				s.visit.evicted.Accepted(heard)
			}
			return answer, nil
		})
	}
	s.spareEvicted(x, q, body)
}

// readSeats lets the members on a new route wait until its ledger has been read to the end. The seats lie in another ledger
// partition than the decision, and a member whose request came too early would be evicted.
func (p *Proxy) readSeats(r *route) {
	r.seatsUnread.Store(true)
	asked := time.Now()
	p.background(func(ctx context.Context) {
		ctx, cancel := context.WithTimeout(ctx, timing.Lease)
		defer cancel()
		// This only waits, because each request looks up its own seat. A longer wait would end the members' sessions anyway.
		_, _ = r.seats.View.Sync(ctx, asked)
		r.seatsUnread.Store(false)
		for _, l := range p.engine.loops {
			l.Post(func() {
				for s := range l.sessions {
					if s.route == r && s.visit.held {
						s.gateChanged()
					}
				}
			})
		}
	})
}

// awaitsSeats reports whether the frame at the start of b must wait for that.
func (s *session) awaitsSeats(b []byte) bool {
	const at = protocol.FrameSizeLen
	return s.route.seatsUnread.Load() && (len(b) < at+4 || seats.NamesMember(int16(binary.BigEndian.Uint16(b[at:])),
		int16(binary.BigEndian.Uint16(b[at+2:]))))
}
