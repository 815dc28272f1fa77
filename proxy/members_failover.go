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

// evictedFor is how long after a failover the proxy expects requests from group members that the failover has evicted. It is the default of
// group.max.session.timeout.ms.
const evictedFor = 30 * time.Minute

// expectsEvicted reports whether group members may still arrive that have lost their membership in a failover, because this cluster's
// coordinator doesn't know them. They are expected for the time evictedFor after the failover. They are also expected for that long after
// this front has moved its clients, which can be much later if the front's network link was down.
func (s *session) expectsEvicted() bool {
	f, r := s.front, s.route
	if f == nil {
		return false
	}
	began, failedOver := r.seats.FailedOver(f.mirror)
	if !failedOver {
		return false
	}
	return time.Since(began) < evictedFor || time.Since(r.movedAt) < evictedFor
}

// protectEvicted handles a request of a group member that has lost its membership in a failover, because the new cluster's coordinator
// doesn't know it. protectEvicted keeps the member's commits from being stored, and keeps the member's application from getting a fatal
// error.
//
// protectEvicted must be called after translateMember has added its edit of the response. Edits run in order, and translateMember's edit
// must see the coordinator's unchanged response.
func (s *session) protectEvicted(x *exchange, q *seats.Request, body []byte) {
	r := s.route
	if !s.expectsEvicted() {
		return
	}
	// With group.protocol=consumer, a member has the same id on every cluster, so a known id proves nothing. The member counts as joined
	// only if this cluster's coordinator has accepted one of its requests since the clients last moved.
	if r.members.HeardSince(q.Group, q.SeatID(), r.movedAt) {
		return
	}
	evicted, changed, applies := q.Evict(s.library(x.hdr), &s.frontState.evicted, body)
	if !applies {
		return
	}
	if changed != nil {
		x.replace(changed)
	}
	x.responseEdit = x.responseEdit.Then(func(response []byte) ([]byte, error) {
		response, dropped := evicted.RewriteResponse(response)
		if dropped {
			s.countDroppedCommit(r, q.Group)
		}
		return response, nil
	})
}

// expectsEvictedStreams reports whether members with group.protocol=streams may still arrive from the other cluster. This cluster's
// coordinator doesn't know them, so they are evicted and must join again.
func (s *session) expectsEvictedStreams() bool {
	if s.expectsEvicted() {
		return true
	}
	// Unlike other members, members with group.protocol=streams get no seats. So a planned switch evicts them too.
	return s.front != nil && time.Since(s.route.movedAt) < evictedFor
}

func (s *session) protectStreams(x *exchange, body []byte) {
	if !s.expectsEvictedStreams() {
		return
	}
	heartbeat, joined := seats.ReadStreamsHeartbeat(&s.frontState.evicted, x.hdr.Version, body)
	if joined {
		x.responseEdit = x.responseEdit.Then(func(response []byte) ([]byte, error) { return heartbeat.RewriteResponse(response), nil })
	}
}

func (s *session) library(hdr protocol.RequestHeader) seats.Library {
	if s.frontState.sampler == nil { // no sampler has read the library's name from ApiVersions
		return seats.Other
	}
	return seats.LibraryOf(s.frontState.sampler.Library, hdr, moved.IsStreams(hdr))
}

func (s *session) countDroppedCommit(r *route, group string) {
	s.p.m.droppedCommits.Inc()
	s.p.dropped[r.side].add(time.Now())
	if !s.frontState.loggedDrops {
		s.frontState.loggedDrops = true
		s.log.Info("the commits of a member that the failover has evicted are acknowledged and not stored, until it has joined again",
			"group", clientnote.Name(group))
	}
}

// droppedCommits counts the offset commits of evicted group members that the proxy has acknowledged but not stored, after the latest
// failover to one cluster. It is safe for concurrent use.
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

// DroppedCommits returns how many offset commits the proxy has acknowledged but not stored since the latest failover to the given cluster,
// and when the last such commit came. These commits come from consumers that have lost their group membership in the failover, and have not
// joined again yet.
func (p *Proxy) DroppedCommits(side epoch.Side) (count int, last time.Time) {
	d := &p.dropped[side]
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.count, d.last
}
