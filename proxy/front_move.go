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

// frontState is the part of a client connection's state that only a front needs. It says whether the next request waits for a switch, and
// which kinds of request the client has sent. It also holds the progress of the connection's move to the other cluster.
type frontState struct {
	waiting      bool           // the client's next request waits until the front lets it pass
	requests     int64          // the number of the client's requests other than ApiVersions
	wantedBroker int32          // the broker whose address the client has dialled
	saslBegun    bool           // the client has begun SASL
	offered      *versionRanges // the versions in the client's last ApiVersions response, or nil
	// heartbeatTimer is set while a heartbeat is queued after a request that waits for a switch. A timer then limits the heartbeat's wait
	// (unblockHeartbeat).
	heartbeatTimer bool
	heartbeatSince time.Time       // since when a ConsumerGroupHeartbeat has been the waiting request, or zero
	pollsPromise   bool            // a timer will check whether the waiting request may pass (awaitsRenewal)
	client         *clients.Client // nil until the client's first request
	txnPause       txnPauseState
	settle         settleState
	usage          usageState
	acks0          acks0Reports
	sampler        *needsSampler // nil until the session has a broker, and always nil without Options.Needs
	throttle       throttleState
	workersTimer   bool // the timer of awaitsWorkers runs
	sessionless    bool // the client's last Fetch used no fetch session
	produces       bool
	// sentHeartbeat is set if the client has sent a Heartbeat of the classic group protocol. sentOther is set if the client has sent any
	// request other than ApiVersions, SASL, JoinGroup, SyncGroup and Heartbeat.
	sentHeartbeat, sentOther bool
	// newcomerTimer is set while a connection that was opened during a switch waits for a broker (see nextRoute). newcomerWaited is set
	// once that wait has lasted for newcomerWait.
	newcomerTimer, newcomerWaited bool
	evicted                       seats.ConnState
	loggedDrops                   bool // the log already says that this client's commits are dropped
	moveState
}

// moveState holds the progress of a connection that must move to another cluster, because its front has changed clusters.
type moveState struct {
	leaving bool      // a timer will move the session
	due     time.Time // when that timer first ran
}

// trackRequest remembers which kinds of request the client has sent, such as SASL, Heartbeat or Produce. A switch uses this to decide how
// to move the connection. start is the beginning of the request, without its size field.
func (v *frontState) trackRequest(key int16, start []byte) {
	if key != protocol.KeyApiVersions {
		v.requests++
	}
	switch key {
	case protocol.KeySaslHandshake, protocol.KeySaslAuthenticate:
		v.saslBegun = true
	case protocol.KeyHeartbeat:
		v.sentHeartbeat = true
	case protocol.KeyApiVersions, protocol.KeyJoinGroup, protocol.KeySyncGroup:
	case protocol.KeyProduce:
		v.sentOther = true
		v.produces = true
	case protocol.KeyFetch:
		if sessionless, known := switched.Sessionless(start); known {
			v.sessionless = sessionless
		}
		v.sentOther = true
	default:
		v.sentOther = true
	}
}

const (
	// movePace determines how long a front takes to move its connections to the other cluster. Each connection moves after a random delay,
	// because moving all at once would flood the brokers (W9). The longest delay is movePace times the number of open connections, and at
	// most moveSpread.
	movePace   = 50 * time.Microsecond
	moveSpread = 500 * time.Millisecond
	// moveWait is how long a connection's move waits for the responses to requests that change nothing.
	moveWait = 100 * time.Millisecond
	// keepOpenWait replaces moveWait if the client's connection can stay open while it moves to the other cluster. Waiting longer avoids a
	// close, because the usual long poll ends after 500 ms.
	keepOpenWait = time.Second
	movePoll     = 5 * time.Millisecond
	// newcomerWait limits how long a connection that is opened during a switch waits for the switch to end. If the switch takes longer, the
	// connection is passed on to the cluster that the clients are leaving.
	newcomerWait = 500 * time.Millisecond
	// memberLag is an extra delay before a switch closes a connection that carries only group membership requests, such as heartbeats. A
	// Kafka Connect worker has one such connection, and a second one for its other requests. The second connection closes first, and the
	// worker logs in again on it during the delay. When the membership connection closes, the worker can thus find its new coordinator at
	// once (W19).
	memberLag = 3 * time.Second
	// lastCloseLag is an extra delay before a switch closes a consumer's last connection. The consumer can meanwhile reconnect to the other
	// brokers, and so never loses all brokers at once (see closesLast). The delay must exceed moveWait, plus the 100 ms in which Java's
	// consumer notices a closed connection, plus that consumer's reconnect.backoff.ms.
	lastCloseLag = 400 * time.Millisecond
)

// nextRoute chooses the cluster to which the session is to connect, and returns the route to it. It returns nil while a switch makes the
// front's requests wait. A new client should wait, so that it gets the API versions of the cluster that will serve it, and logs in at that
// cluster.
//
// There is one exception. If a request such as FindCoordinator has waited for newcomerWait, nextRoute returns the route to the cluster that
// the clients are leaving. The reason is that a Kafka Connect worker gives up its connectors if it can't find its coordinator for 3 s
// (W19).
func (s *session) nextRoute() *route {
	f := s.front
	if in := s.listener.inProcess; in != nil {
		return in.route
	} else if f == nil {
		return s.p.destination
	}

	g := f.routing.Load()
	kind, _, known := peekKind(s.pending)
	// The cluster that the clients are leaving may serve only a request that never waits for a switch, such as Metadata or FindCoordinator.
	oldSideCanServe := g.route != nil && known && kind == switched.Harmless
	s.frontState.waiting = g.level != levelOpen && (!oldSideCanServe || !s.frontState.newcomerWaited)
	if !s.frontState.waiting {
		return g.route
	}

	f.stats.markWaiting()
	if oldSideCanServe && !s.frontState.newcomerTimer {
		s.frontState.newcomerTimer = true
		s.l.AfterFunc(newcomerWait, func() {
			s.frontState.newcomerTimer = false
			s.frontState.newcomerWaited = true
			if !s.closed {
				s.frontChanged()
			}
		})
	}
	return nil
}

// outdated reports whether the session's front no longer uses route r.
func (s *session) outdated(r *route) bool {
	f := s.front
	return f != nil && f.routing.Load().route != r
}

// frontChanged updates the session after its front's state has changed. The front may have begun or ceased to make requests wait, or may
// now send its clients to the other cluster.
func (s *session) frontChanged() {
	s.enter()
	defer s.leave()
	switch {
	case s.hasDelayedRequests() && s.client.HungUp():
		// The client has given up waiting, and may have sent these requests elsewhere by now. Passing them on could apply them twice.
		s.close(ReasonClientEOF, nil)
	case s.route == nil || !s.outdated(s.route):
		// The session has no cluster yet, or is on the front's current one. The deferred s.leave passes on the requests that no longer have
		// to wait.
	case s.dialing != nil:
		// The running dial leads to the front's former target, so it is cancelled. The session dials again once the cancelled dial has
		// returned.
		s.dialing()
	case s.upstream != nil && !s.frontState.leaving:
		// Each connection moves at a random moment, so that the connections don't flood the brokers all at once (W9).
		s.frontState.leaving = true
		spread := min(moveSpread, time.Duration(s.front.stats.open.Load())*movePace)
		wait := rand.N(spread + 1)
		if v := s.frontState; !s.keepsLogin() && v.sentHeartbeat && !v.sentOther {
			// This connection carries only group membership requests, as a Kafka Connect worker's does. It must close, because the client
			// has to log in again at the other cluster. The delay lets the worker restore its other connection first, on which it looks for
			// the new coordinator (W19).
			wait += memberLag
		} else if s.closesLast() {
			wait += spread + lastCloseLag
		}
		s.l.AfterFunc(wait, s.move)
	}
}

// hasDelayedRequests reports whether the client has sent a request that the proxy has not passed on to a broker yet. Two cases count.
// Either the front makes the request wait. Or the request was waiting for a throttle or a login at the broker when the front changed
// clusters.
func (s *session) hasDelayedRequests() bool {
	if s.frontState.waiting {
		return true
	}
	if len(s.pending) == 0 {
		return false
	}
	// Requests also wait while the broker throttles the client, and while the proxy logs in at the broker for it.
	mayWaitForBroker := s.waitsForThrottle() || s.swaps()
	return mayWaitForBroker && s.outdated(s.route)
}

// closesLast reports whether a switch must close this connection later than the client's other connections. The client can meanwhile
// reconnect to the other brokers, as in a rolling restart. From 4.0 on, the Java client forgets its metadata if it loses all brokers at
// once. If that happens to a group's leader, the leader begins a rebalance (W42).
func (s *session) closesLast() bool {
	brokers := s.route.topology.snap.Load().brokers
	switch {
	case !s.movesMembers():
		// The source has no ledger, so consumers get no seats, and their groups rebalance anyway.
		return false
	case s.frontState.produces:
		// The client has produced on this connection. Only consumers need a connection that closes last.
		return false
	case s.canKeepConnection():
		// The client's connection stays open through the switch. The proxy replaces only its own connection to the broker.
		return false
	case len(brokers) < 2:
		// There is no other broker that the client could dial meanwhile.
		return false
	}
	// The connections that close last are those to the broker with the highest id.
	return s.frontState.wantedBroker == slices.Max(slices.Collect(maps.Keys(brokers)))
}

// move moves the session to the cluster that its front now uses, as soon as the outstanding responses are sent. If the client's connection
// can't stay open, move closes it.
func (s *session) move() {
	if s.closed {
		return
	}
	if s.frontState.due.IsZero() {
		s.frontState.due = time.Now()
	}

	late := time.Since(s.frontState.due)
	patience := moveWait
	if s.canKeepConnection() {
		patience = keepOpenWait
		if s.canLeaveBroker() {
			s.warnOfAcks0()
			s.leaveBroker()
			return
		}
	}

	briefResponseOwed := s.resp.midFrame() ||
		s.countOpen(func(k switched.RequestKind) bool { return k == switched.Harmless || k == switched.QueryingOffsets }) > 0
	writes := s.req.midFrame() || s.countOpen(switched.RequestKind.IsWrite) > 0
	switch {
	case s.loggingIn() && late < keepOpenWait:
		// The move waits for a login that is under way, because some clients take an interrupted login for a wrong password.
	case briefResponseOwed && late < patience:
		// A response is half read, or a request such as Metadata or ListOffsets is open, so the move waits for a short time. It doesn't
		// wait for a Fetch or a JoinGroup that the broker keeps waiting.
	case writes && late < s.p.limits().linger():
		// A write may be under way. The move waits longer for it, because without the response the client can't know the write's outcome.
	default:
		// Nothing is left that is worth waiting for.
		s.closeMoved()
		return
	}
	s.l.AfterFunc(movePoll, s.move)
}

// loggingIn reports whether a login is under way, which must finish before the session closes. kafkajs takes an interrupted login for a
// wrong password, and ends its consumer.
func (s *session) loggingIn() bool {
	return s.frontState.sampler != nil && s.frontState.sampler.LoggingIn()
}

// continuesLogin reports whether the frame at the start of b belongs to a login that is under way.
func (s *session) continuesLogin(b []byte) bool {
	const at = protocol.FrameSizeLen
	return s.loggingIn() && len(b) >= at+2 && int16(binary.BigEndian.Uint16(b[at:])) == protocol.KeySaslAuthenticate
}

// closeMoved ends a session so that its client connects again.
func (s *session) closeMoved() {
	s.warnOfAcks0()
	s.close(ReasonSwitched, nil)
}

// warnOfAcks0 logs a warning if a Produce with acks=0 is waiting when a switch moves the client to the other cluster. The records are lost
// if the client's connection closes. If the proxy keeps that connection and passes the Produce on, the records may still be lost, because
// the new broker may not lead their partitions. The warning is logged once for each switch.
func (s *session) warnOfAcks0() {
	if s.hasWaitingAcks0() && s.route.warnedAcks0.CompareAndSwap(false, true) {
		s.log.Warn("records that this client, and perhaps others, sent with acks=0 during the switch may be lost: use acks=1 or acks=all",
			"mirror", s.front.mirror)
	}
}

// hasWaitingAcks0 reports whether the request that waits at the front is a Produce with acks=0, which the client will never send again.
func (s *session) hasWaitingAcks0() bool {
	_, size, _ := peekKind(s.pending)
	if !s.frontState.waiting || size == 0 {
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

// leaveFront removes a closing session from its front's counts. The broker may still handle the session's writes, so a switch must wait
// until the broker has closed the connection too.
func (s *session) leaveFront() {
	f := s.front
	l := s.l
	up := s.upstream
	if f == nil {
		return
	}
	f.stats.open.Add(-1)
	if up == nil {
		return
	}
	f.stats.routed.Add(-1)
	if f.routing.Load().level != levelOpen {
		f.stats.unread.Add(int64(s.countOpen(switched.RequestKind.IsWrite)))
	}

	if !s.hasOpenWrites() {
		return
	}

	// A switch must wait for this broker connection. Otherwise a write could land after the switch has read the log's end (W7).
	l.orphans[up] = f
	// If the proxy resets the broker connection, it can't learn when the broker has handled the recent writes. A switch then waits for a
	// fixed time instead. That time ends staleAfter after the session's last activity. If the requests may still be delivered, it ends
	// after the time that a closing connection may linger.
	left, bounded := s.timeToDeliver()
	reset := time.Now().Add(left)
	done := s.lastActive.Add(staleAfter)
	if left > 0 {
		done = time.Now().Add(s.p.limits().linger())
	}
	up.OnClose(func() {
		if bounded && !time.Now().Before(reset) && time.Now().Before(done) {
			l.AfterFunc(time.Until(done), func() { delete(l.orphans, up) })
		} else {
			delete(l.orphans, up)
		}
	})
}

// lacksBroker reports whether cluster c has no broker with this id. The session then connects to any broker of c, whose NOT_LEADER and
// NOT_COORDINATOR errors direct the client to the right brokers. This is needed because some clients never go back to their bootstrap
// address. They know only the broker ids of the cluster that they have left (W10).
func (f *Front) lacksBroker(ctx context.Context, c *cluster, id int32) bool {
	if _, ok := c.topology.knownAddress(id); ok || id == bootstrap {
		return false
	}
	if _, theirs := f.clusterOn(c.side.Other()).topology.knownAddress(id); theirs && len(c.topology.snap.Load().brokers) > 0 {
		c.topology.requestRefresh()
		return true
	}
	_, err := c.topology.address(ctx, id)
	return err != nil
}

// drainWhenBrokerExists is for a session that the proxy has connected to a substitute broker, because the cluster had no broker with the
// requested id. As soon as a broker with that id appears, the session closes gracefully.
func (s *session) drainWhenBrokerExists(id int32) {
	r := s.route
	t := s.route.topology
	before := s.requests
	s.l.AfterFunc(t.brokerWait, func() {
		switch _, exists := t.knownAddress(id); {
		case s.closed || s.route != r:
		case exists:
			s.drain()
		default:
			if s.requests != before {
				t.requestRefresh()
			}
			s.drainWhenBrokerExists(id)
		}
	})
}
