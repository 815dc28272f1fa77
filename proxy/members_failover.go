package proxy

import (
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/clients/moved"
	"github.com/lockstep-kafka/lockstep/internal/detach/clientnote"
	"github.com/lockstep-kafka/lockstep/internal/members/seats"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// evictedFor is how long a failover's evicted members are expected. It is the default of group.max.session.timeout.ms.
const evictedFor = 30 * time.Minute

// expectsEvicted reports whether a failover has lately brought clients to the session's cluster. A front behind a cut link
// moves its own only when the link is back.
func (s *session) expectsEvicted() bool {
	f, r := s.front, s.route
	if f == nil {
		return false
	}
	began, failedOver := r.seats.FailedOver(f.mirror)
	if !failedOver {
		return false
	}
	return time.Since(began) < evictedFor || time.Since(r.moved) < evictedFor
}

// spareEvicted keeps an evicted member's commits out of its group, and its application alive. It must follow the edit that notes
// sightings, which is to see the coordinator's own answer.
func (s *session) spareEvicted(x *exchange, q *seats.Request, body []byte) {
	r := s.route
	if !s.expectsEvicted() {
		return
	}
	// A member of the consumer protocol has the same id on every cluster, so an earlier stay here doesn't count.
	if r.roll.HeardSince(q.Group, q.SeatID(), r.moved) {
		return
	}
	evicted, changed, applies := q.Evict(s.library(x.hdr), &s.visit.evicted, body)
	if !applies {
		return
	}
	if changed != nil {
		x.replace(changed)
	}
	x.amend = x.amend.Then(func(answer []byte) ([]byte, error) {
		answer, dropped := evicted.Answer(answer)
		if dropped {
			s.noteDropped(r, q.Group)
		}
		return answer, nil
	})
}

// expectsEvictedStreams reports whether members with group.protocol=streams may still arrive from the other cluster. This cluster's
// coordinator doesn't know them, so they are evicted and must join again.
func (s *session) expectsEvictedStreams() bool {
	if s.expectsEvicted() {
		return true
	}
	// Unlike other members, they are evicted by a planned switch too. route.moved is when the front's clients were sent here.
	return s.front != nil && time.Since(s.route.moved) < evictedFor
}

func (s *session) spareStreams(x *exchange, body []byte) {
	if !s.expectsEvictedStreams() {
		return
	}
	heartbeat, joined := seats.ReadStreamsHeartbeat(&s.visit.evicted, x.hdr.Version, body)
	if joined {
		x.amend = x.amend.Then(func(answer []byte) ([]byte, error) { return heartbeat.Answer(answer), nil })
	}
}

func (s *session) library(hdr protocol.RequestHeader) seats.Library {
	if s.visit.hearing == nil { // nothing has read its ApiVersions
		return seats.Other
	}
	return seats.LibraryOf(s.visit.hearing.Library, hdr, moved.IsStreams(hdr))
}

func (s *session) noteDropped(r *route, group string) {
	s.p.m.droppedCommits.Inc()
	s.p.dropped[r.side].add(time.Now())
	if !s.visit.toldDropped {
		s.visit.toldDropped = true
		s.log.Info("the commits of a member that the failover has evicted are acknowledged and not stored, until it has joined again",
			"group", clientnote.Name(group))
	}
}

// droppedCommits counts those of the latest failover to one cluster. It is safe for concurrent use.
type droppedCommits struct {
	mu    sync.Mutex
	count int
	last  time.Time
}

func (d *droppedCommits) add(now time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if now.Sub(d.last) > evictedFor {
		d.count = 0
	}
	d.count++
	d.last = now
}

// DroppedCommits counts the commits that were acknowledged and not stored after the latest failover to a side, and says when
// the last one came.
func (p *Proxy) DroppedCommits(side epoch.Side) (count int, last time.Time) {
	d := &p.dropped[side]
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.count, d.last
}
