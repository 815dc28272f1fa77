package proxy

import (
	"context"
	"encoding/binary"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/clients"
	"github.com/lockstep-kafka/lockstep/internal/members/seats"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/switched"
)

// visit is the state that a session has because its listener is a front.
type visit struct {
	held        bool            // its next request waits until the front lets it pass
	asked       int64           // its requests other than ApiVersions
	wanted      int32           // the broker whose address it has dialled
	loggedIn    bool            // it has begun SASL
	offered     *versions       // the answer to its last ApiVersions, or nil
	urgent      bool            // a heartbeat waits behind the held request, and the timer of makeWay runs
	beatHeld    time.Time       // since when the held request is a heartbeat of the consumer protocol, or zero
	client      *clients.Client // nil until its first request
	inquiry     inquiry
	settling    settling
	watch       watch
	acks0       acks0
	hearing     *hearing // nil until it has a broker, and without Options.Needs
	throttle    throttle
	gathering   bool // the timer of gathers runs
	sessionless bool // its last Fetch has asked for no fetch session
	produces    bool
	// beats says that it has sent a classic member's heartbeat, and works that it has done more than be a member.
	beats, works bool
	// restless says that a timer runs, and impatient that it has run out. See nextRoute.
	restless, impatient bool
	evicted             seats.Connection
	toldDropped         bool // the log says that its commits are dropped
	departure
}

// departure is the state of a session whose front has left its route.
type departure struct {
	leaving bool      // a timer will move the session
	due     time.Time // when that timer first ran
}

// note takes the start of a request that the client has sent, without its size.
func (v *visit) note(key int16, start []byte) {
	if key != protocol.KeyApiVersions {
		v.asked++
	}
	switch key {
	case protocol.KeySaslHandshake, protocol.KeySaslAuthenticate:
		v.loggedIn = true
	case protocol.KeyHeartbeat:
		v.beats = true
	case protocol.KeyApiVersions, protocol.KeyJoinGroup, protocol.KeySyncGroup:
	case protocol.KeyProduce:
		v.works = true
		v.produces = true
	case protocol.KeyFetch:
		if sessionless, known := switched.Sessionless(start); known {
			v.sessionless = sessionless
		}
		v.works = true
	default:
		v.works = true
	}
}

const (
	// movePace is how much each connection adds to the time over which a move spreads its connections, so that they
	// don't flood the brokers (W9).
	movePace   = 50 * time.Microsecond
	moveSpread = 500 * time.Millisecond
	// moveWait is how long a move waits for answers that change nothing.
	moveWait = 100 * time.Millisecond
	// carryWait replaces it for a connection that can stay open. It outlasts the usual long poll of 500 ms.
	carryWait = time.Second
	movePoll  = 5 * time.Millisecond
	// newcomerWait is how long a new connection waits for the end of a switch before it gets a broker of the cluster that is being left.
	newcomerWait = 500 * time.Millisecond
	// memberLag is how much later a connection closes that only keeps a membership, as a Connect worker's does. The worker
	// logs in again on its other connection meanwhile, and so finds its new coordinator at once (W19).
	memberLag = 3 * time.Second
	// lastLag outlasts moveWait, the 100 ms in which Java's consumer notices a closed connection, and its reconnect.backoff.ms.
	lastLag = 400 * time.Millisecond
)

// nextRoute returns the route, which is the way to one cluster, for a session that wants a broker. It returns nil while a switch holds the
// front's requests back. Such a client waits before its first response, so it learns the API versions of the cluster that will serve it,
// and logs in there. But it may be looking for its coordinator, and a Connect worker gives up its connectors if that takes 3 s (W19). So
// after newcomerWait it gets a broker of the old side, the cluster that the clients are leaving.
func (s *session) nextRoute() *route {
	f := s.front
	if in := s.listener.inner; in != nil {
		return in.route
	} else if f == nil {
		return s.p.destination
	}

	g := f.routing.Load()
	kind, _, known := peekKind(s.pending)
	// The old side may serve only a request that a switch never holds back, such as Metadata or FindCoordinator (Harmless). impatient says
	// that the client has waited for newcomerWait.
	oldSideCanServe := g.route != nil && known && kind == switched.Harmless
	s.visit.held = g.level != levelOpen && (!oldSideCanServe || !s.visit.impatient)
	if !s.visit.held {
		return g.route
	}

	f.tally.waits()
	if oldSideCanServe && !s.visit.restless {
		s.visit.restless = true
		s.l.AfterFunc(newcomerWait, func() {
			s.visit.restless = false
			s.visit.impatient = true
			if !s.closed {
				s.gateChanged()
			}
		})
	}
	return nil
}

// outdated reports whether the session's front has left a route.
func (s *session) outdated(r *route) bool {
	f := s.front
	return f != nil && f.routing.Load().route != r
}

// gateChanged makes a session follow its front, after that has opened, shut or turned to another cluster.
func (s *session) gateChanged() {
	s.enter()
	defer s.leave()
	switch {
	case s.keptRequestsBack() && s.client.HungUp():
		// The client has given up waiting, and may have sent these requests elsewhere by now. Passing them on could apply them twice.
		s.close(ReasonClientEOF, nil)
	case s.route == nil || !s.outdated(s.route):
		// The session has no route yet, or is on the right one. The deferred s.leave passes on what no longer has to wait.
	case s.dialing != nil:
		// The dial leads to the route that the front has left, so it is cancelled. dialled then begins again.
		s.dialing()
	case s.upstream != nil && !s.visit.leaving:
		// Each connection moves at a random moment, so that they don't flood the brokers all at once (W9).
		s.visit.leaving = true
		spread := min(moveSpread, time.Duration(s.front.tally.open.Load())*movePace)
		wait := rand.N(spread + 1)
		if v := s.visit; !s.keepsLogin() && v.beats && !v.works {
			// The connection must close, and only keeps a group membership, as a Connect worker's does (W19).
			wait += memberLag
		} else if s.closesLast() {
			wait += spread + lastLag
		}
		s.l.AfterFunc(wait, s.move)
	}
}

// keptRequestsBack reports whether the front holds a request of the client back, or has moved while one was waiting for the broker.
func (s *session) keptRequestsBack() bool {
	if s.visit.held {
		return true
	}
	if len(s.pending) == 0 {
		return false
	}
	// Requests also wait while the broker throttles the client, and while the proxy logs in at the broker for it.
	mayWaitForBroker := s.paced() || s.swaps()
	return mayWaitForBroker && s.outdated(s.route)
}

// closesLast reports whether a connection stays until its client may dial the other brokers again, as it could in a rolling restart.
// From 4.0 on, Java forgets its metadata if it has just lost all brokers, and a group's leader then begins a rebalance (W42).
func (s *session) closesLast() bool {
	brokers := s.route.topology.snap.Load().brokers
	switch {
	case !s.movesMembers():
		// The source has no ledger, so consumers get no seats, and their groups rebalance anyway.
		return false
	case s.visit.produces:
		// The client has produced on this connection, and the delay is meant for consumers.
		return false
	case s.portable():
		// The connection stays open and only gets another broker, so the client doesn't lose it.
		return false
	case len(brokers) < 2:
		// There is no other broker that the client could dial meanwhile.
		return false
	}
	// The connections that stay are those to the broker with the highest id.
	return s.visit.wanted == slices.Max(slices.Collect(maps.Keys(brokers)))
}

// move carries a session over to the route that its front has now, or else closes it, as soon as its answers are out.
func (s *session) move() {
	if s.closed {
		return
	}
	if s.visit.due.IsZero() {
		s.visit.due = time.Now()
	}

	late := time.Since(s.visit.due)
	patience := moveWait
	if s.portable() {
		patience = carryWait
		if s.onlyWaits() {
			s.warnOfAcks0()
			s.carryOver()
			return
		}
	}

	briefResponseOwed := s.resp.midFrame() ||
		s.unanswered(func(k switched.Kind) bool { return k == switched.Harmless || k == switched.Asking }) > 0
	writes := s.req.midFrame() || s.unanswered(switched.Kind.Changes) > 0
	switch {
	case s.loggingIn() && late < carryWait:
		// The move waits for a login that is under way, because some clients take one that breaks off for a wrong password.
	case briefResponseOwed && late < patience:
		// A response is half read, or is owed to a request such as Metadata or ListOffsets. It gets a short time. A Fetch or a
		// JoinGroup that the broker keeps waiting is no reason to stay.
	case writes && late < s.p.limits().linger():
		// A write may be under way. It gets longer, because without the response the client can't know what became of it.
	default:
		// Nothing is left that is worth waiting for.
		s.closeMoved()
		return
	}
	s.l.AfterFunc(movePoll, s.move)
}

// loggingIn reports whether a session must finish its login before it closes. kafkajs takes one that breaks off for a wrong
// password, which ends its consumer.
func (s *session) loggingIn() bool { return s.visit.hearing != nil && s.visit.hearing.LoggingIn() }

// goesOnLoggingIn reports whether the frame at the start of b belongs to that login.
func (s *session) goesOnLoggingIn(b []byte) bool {
	const at = protocol.FrameSizeLen
	return s.loggingIn() && len(b) >= at+2 && int16(binary.BigEndian.Uint16(b[at:])) == protocol.KeySaslAuthenticate
}

// closeMoved ends a session so that its client connects again.
func (s *session) closeMoved() {
	s.warnOfAcks0()
	s.close(ReasonSwitched, nil)
}

// warnOfAcks0 also applies to a connection that stays open, because its new broker may not lead the partitions.
func (s *session) warnOfAcks0() {
	if s.holdsAcks0() && s.route.warned.CompareAndSwap(false, true) {
		s.log.Warn("records that this client, and perhaps others, sent with acks=0 during the switch may be lost: use acks=1 or acks=all",
			"mirror", s.front.mirror)
	}
}

// holdsAcks0 reports whether the request that waits is a Produce that its client will never send again.
func (s *session) holdsAcks0() bool {
	_, size, _ := peekKind(s.pending)
	if !s.visit.held || size == 0 {
		return false
	}
	frame := s.pending[protocol.FrameSizeLen:min(size, len(s.pending))]
	hdr, err := protocol.ParseRequestHeader(frame)
	if err != nil || hdr.Key != protocol.KeyProduce {
		return false
	}
	api, _ := protocol.LookupAPI(hdr.Key)
	p, need, err := readProduceHead(frame, size-protocol.FrameSizeLen, api.Flexible(hdr.Version), hdr.Version)
	return err == nil && need == 0 && p.acks == 0
}

// leaveFront accounts for a session that closes. The broker may still handle its writes, so a fence waits until the
// broker has closed too.
func (s *session) leaveFront() {
	f := s.front
	l := s.l
	up := s.upstream
	if f == nil {
		return
	}
	f.tally.open.Add(-1)
	if up == nil {
		return
	}
	f.tally.routed.Add(-1)
	if f.routing.Load().level != levelOpen {
		f.tally.unread.Add(int64(s.unanswered(switched.Kind.Changes)))
	}

	if !s.writing() {
		return
	}

	// A fence must wait for this broker connection. Otherwise a write could land after the switch has read the log's end (W7).
	l.orphans[up] = f
	// A connection that is reset while its writes are young never hears when the broker is done, so they get their time anyway.
	left, bounded := s.grace()
	reset := time.Now().Add(left)
	done := s.active.Add(staleAfter)
	if left > 0 {
		done = time.Now().Add(s.p.limits().linger())
	}
	up.AtEnd(func() {
		if bounded && !time.Now().Before(reset) && time.Now().Before(done) {
			l.AfterFunc(time.Until(done), func() { delete(l.orphans, up) })
		} else {
			delete(l.orphans, up)
		}
	})
}

// lacks reports whether a cluster behind the front has no broker with this id. Any of its brokers then stands in, and
// its NOT_LEADER and NOT_COORDINATOR send the client on. Some clients know only the brokers of the side that they have
// left, and never go back to their bootstrap address (W10).
func (f *Front) lacks(ctx context.Context, c *cluster, id int32) bool {
	if _, ok := c.topology.known(id); ok || id == bootstrap {
		return false
	}
	if _, theirs := f.clusterOn(c.side.Other()).topology.known(id); theirs && len(c.topology.snap.Load().brokers) > 0 {
		c.topology.poke()
		return true
	}
	_, err := c.topology.address(ctx, id)
	return err != nil
}

// watchStandIn ends a session that another broker serves, once the one that it asked for exists.
func (s *session) watchStandIn(id int32) {
	r := s.route
	t := s.route.topology
	before := s.requests
	s.l.AfterFunc(t.gap, func() {
		switch _, exists := t.known(id); {
		case s.closed || s.route != r:
		case exists:
			s.drain()
		default:
			if s.requests != before {
				t.poke()
			}
			s.watchStandIn(id)
		}
	})
}
