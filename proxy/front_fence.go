package proxy

import (
	"context"
	"encoding/binary"
	"fmt"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/clientid"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/eventloop"
	"github.com/lockstep-kafka/lockstep/proxy/internal/switched"
)

// fenceLevel says which requests a front lets pass: all of them, only those with which clients finish their work, or only harmless ones
// such as Metadata. A switch raises the level to make requests wait, so that the source accepts no write that the copy would miss.
type fenceLevel uint8

const (
	levelOpen fenceLevel = iota
	// Requests with which clients finish their work still pass, such as offset commits. New writes of records wait.
	levelClosing
	levelShut // only requests that change nothing may pass, such as Metadata and logins
)

// passes reports whether a front at this level lets a kind of request go on to the broker.
func (l fenceLevel) passes(k switched.RequestKind) bool {
	switch {
	case l == levelOpen:
		return true
	case k == switched.Harmless:
		// Logins, Metadata and the like pass at every level.
		return true
	case l == levelClosing:
		// Clients may still commit offsets, leave their group and query offsets, so that they can finish their work.
		return k == switched.Finishing || k == switched.QueryingOffsets
	}
	return false
}

const (
	// fenceGrace is how long a switch lets consumers commit the records that they have already fetched.
	fenceGrace = 25 * time.Millisecond
	fencePoll  = 2 * time.Millisecond
	// fenceStall is how long a switch waits for a client that has gone silent in the middle of a request.
	fenceStall = 500 * time.Millisecond
)

// Fence makes the clients' requests wait for a switch, until Open is called. It returns nil once the brokers have handled every write that
// was passed on (W7). It does not wait for long polls or rebalances. After an error, requests still wait. Fence is idempotent.
func (f *Front) Fence(ctx context.Context) error {
	g := f.beginFence()
	if g.route == nil {
		// The front has never been open, so it has passed no write on.
		return nil
	}

	if g.level == levelClosing {
		// Consumers get a moment to commit the records that they have fetched. After that, commits wait too.
		if f.stats.routed.Load() > 0 {
			backoff.Sleep(ctx, fenceGrace)
		}
		f.mu.Lock()
		if now := f.routing.Load(); now.level == levelClosing {
			f.setRouting(&routing{route: now.route, level: levelShut})
		}
		f.mu.Unlock()
	}

	// Wait for the open writes. If a broker handled a write after the switch has read the log's end, the write could be missing on the
	// other cluster (W7).
	for {
		busy, err := f.p.onLoops(f.countWriting)
		switch {
		case err != nil:
			return err
		case f.routing.Load().level != levelShut:
			// The front has been opened meanwhile, so new writes may have passed, and the count is meaningless.
			return fmt.Errorf("the front of mirror %q was opened while it held clients back", f.mirror)
		case busy == 0:
			return nil
		case ctx.Err() != nil:
			return fmt.Errorf("%s has not answered clients' writes (connections that wait: %d): %w",
				g.route.topology.name, busy, context.Cause(ctx))
		}
		backoff.Sleep(ctx, fencePoll)
	}
}

func (f *Front) beginFence() *routing {
	f.mu.Lock()
	defer f.mu.Unlock()
	if g := f.routing.Load(); g.level == levelOpen {
		other := g.route.side.Other()
		f.stats.begin()
		f.setRouting(&routing{route: g.route, level: levelClosing})
		f.clusterOn(other).topology.requestRefresh()
		f.otherTxnIDs = switched.StartTxnIDSnapshot(f.coordinators(other))
	}
	return f.routing.Load()
}

// Drop closes the front's broker connections, and discards the bytes that were still to be sent on them. It is called when the front can't
// wait for [Front.Fence] to finish, for example because the cluster was declared lost. The clients connect again, and their requests wait
// until [Front.Open] is called.
func (f *Front) Drop() {
	f.mu.Lock()
	f.dropped = true
	f.mu.Unlock()
	_, _ = f.p.onLoops(func(l *loop) int { // The error is ignored, because a proxy that has ended has no connections.
		f.sessionsOn(l, func(s *session) {
			if s.upstream != nil {
				f.stats.dropped.Add(1)
				s.closeMoved()
			}
		})
		for c, of := range l.orphans {
			if of == f {
				eventloop.Reset(c)
				delete(l.orphans, c)
			}
		}
		return 0
	})
}

// countWriting counts the front's connections on loop l on which a broker may still handle a write.
func (f *Front) countWriting(l *loop) (n int) {
	for s := range l.sessions {
		s.closeStuckLogin(f)
		if s.closed || s.front != f {
			continue
		}
		s.sendProbe()
		if !s.closed && s.hasOpenWrites() {
			n++
		}
	}

	// A broker may also still handle the writes of a client that has gone.
	for _, of := range l.orphans {
		if of == f {
			n++
		}
	}
	return n
}

// sendProbe sends an ApiVersions request if the newest request is a Produce with acks=0, which gets no response. A broker handles a
// connection's requests one by one, so the ApiVersions response shows that the broker has appended the records (W7). sendProbe also closes
// a session whose client has gone silent in the middle of a request.
func (s *session) sendProbe() {
	s.enter()
	defer s.leave()
	switch {
	case s.req.midFrame():
		if s.abandonedMidRequest() {
			// A broker discards half a request when the connection closes, so the switch need not wait for the rest.
			s.close(ReasonStalledFrame, nil)
		}
	case !s.inflight.newestIsAcks0:
		// The newest request is not a Produce with acks=0, so no probe is needed.
	case s.x != nil:
		// The proxy is handling a request itself. A later call sends the probe, if it is still needed.
	case s.awaitsLogin():
		// The proxy is logging in at the broker for this client. The first response of that login will show that the broker has handled the
		// Produce with acks=0, so no probe is needed.
	default:
		frame := protocol.AppendRequestHeader(make([]byte, protocol.FrameSizeLen, 32),
			protocol.KeyApiVersions, 0, 0, []byte(clientid.Fence))
		protocol.AppendFrameSize(frame[:0], len(frame)-protocol.FrameSizeLen)
		s.inflight.push(inflightRequest{key: protocol.KeyApiVersions, kind: respProbe})
		s.upstream.Write(frame)
	}
}

// abandonedMidRequest reports whether a client that has sent half a request has gone silent, and awaits no earlier response.
func (s *session) abandonedMidRequest() bool {
	silent := time.Since(s.lastActive) > fenceStall
	switch {
	case !silent:
		// The rest of the request may still come.
		return false
	case s.inflight.len() > s.streamingEntries():
		// Earlier requests still await their responses, which the client must get first.
		return false
	}
	// If the proxy still buffers bytes of the client, the proxy or the broker may be the cause of the silence.
	return len(s.pending) == 0 && s.upstream.Buffered() == 0
}

// streamingEntries returns 1 if the newest entry of s.inflight is a request that the client is still sending, and otherwise 0.
func (s *session) streamingEntries() int {
	if s.req.left > 0 && !s.inflight.newestIsAcks0 {
		return 1
	}
	return 0
}

// hasOpenWrites reports whether the session has accepted a write that the broker may not have handled yet.
func (s *session) hasOpenWrites() bool {
	switch {
	case s.inflight.newestIsAcks0:
		// The newest request is a Produce with acks=0, and no response will show when the broker has appended it.
		return true
	case s.req.midFrame():
		// A request is half sent, and may be a write.
		return true
	case s.countOpen(switched.RequestKind.IsWrite) > 0:
		// A write awaits its response.
		return true
	}

	// An earlier Produce with acks=0 counts as open until the request after it has its response.
	for a := range s.inflight.all {
		if a.afterAcks0 {
			return true
		}
	}
	return false
}

// countOpen returns how many of the client's requests have no response yet. The argument selects the kinds of request to include.
func (s *session) countOpen(counts func(switched.RequestKind) bool) (n int) {
	for h := range s.openRequests {
		if counts(switched.KindOf(h.key)) {
			n++
		}
	}
	return n
}

// waitsAtFront reports whether the frame at the start of b must wait until the front lets it pass. It also stores the result in the
// session.
func (s *session) waitsAtFront(b []byte) bool {
	f := s.front
	if f == nil {
		return false
	}
	g := f.routing.Load()
	if g.route != s.route && s.continuesLogin(b) {
		// The front has moved to another cluster, but a login that has begun continues. kafkajs takes an interrupted login for a wrong
		// password.
		s.frontState.waiting = false
		return false
	}

	s.frontState.waiting = s.mustWaitAtFront(g, b)
	if !s.frontState.waiting {
		return false
	}

	if g.level != levelOpen {
		f.stats.markWaiting()
	}
	s.watchHeartbeat(b)
	return true
}

// mustWaitAtFront reports whether the front has any reason to make the frame at the start of b wait. g is the front's current routing.
func (s *session) mustWaitAtFront(g *routing, b []byte) bool {
	switch {
	case g.route != s.route:
		// The front has changed its target, as after a switch, and this connection has not moved yet. The request would reach the old
		// broker.
		return true
	case s.frontState.settle.paused:
		// Before a wave's topics are switched, Front.Settle waits for the writes that have no response yet. It can identify this
		// connection's writes only between two requests, so the next request must wait until it has done so.
		return true
	case g.level != levelOpen && !g.level.admits(b) && !s.heartbeatOverdue():
		// A switch makes this kind of request wait. The exception is a ConsumerGroupHeartbeat that has waited too long, because the
		// member's session would otherwise time out (W45).
		return true
	case g.txnPause != nil && s.wouldBeginTxn(g.txnPause, b):
		// A switch waits for the open transactions to end, and this request may begin a new one (W18).
		return true
	case s.awaitsSeats(b):
		// The request may come from a group member that has moved to its seat. The proxy must first read the seat's member id from the
		// ledger. With its old member id, the member would be evicted.
		return true
	case s.awaitsWorkers(b):
		// A Kafka Connect worker's SyncGroup waits for the other workers. If the worker formed the group alone, it would start all tasks a
		// second time (W19).
		return true
	case s.awaitsRenewal(b):
		// The other instances may have forgotten this one, and switched the clients without it (W48).
		return true
	}
	return false
}

// admits reports whether the frame at the start of b may go to the broker while a switch restricts requests to level l.
//
// A Fetch normally waits, because the switch is about to block commits, and a consumer should read nothing that it can't commit. But if the
// next request may pass, such as a commit or a heartbeat, the Fetch passes too, so as not to delay it. admits then clears the Fetch's
// maximum wait, so that the broker responds at once.
func (l fenceLevel) admits(b []byte) bool {
	kind, size, ok := peekKind(b)
	switch {
	case !ok:
		// Too little of the frame has arrived to determine its kind.
		return false
	case kind != switched.Reading:
		return l.passes(kind)
	case len(b) <= size:
		// The frame is a Fetch, and no request waits behind it.
		return false
	}
	next, _, ok := peekKind(b[size:])
	return ok && l.passes(next) && switched.ClearMaxWait(b[protocol.FrameSizeLen:size])
}

// peekKind returns the kind and the whole length of the frame at the start of b. ok is false if b is too short. A frame that is not a known
// request gets the kind Harmless, so no switch makes it wait. Such a frame is either a SASL token, or invalid and refused later.
func peekKind(b []byte) (kind switched.RequestKind, size int, ok bool) {
	if len(b) < protocol.FrameSizeLen {
		return 0, 0, false
	}
	n := int(int32(binary.BigEndian.Uint32(b)))
	frame := b[protocol.FrameSizeLen:]
	switch {
	case n >= minRequest && len(frame) < minRequest:
		return 0, 0, false
	case n < minRequest || !readsAsRequest(frame):
		return switched.Harmless, 0, true
	}
	return switched.KindOf(int16(binary.BigEndian.Uint16(frame))), protocol.FrameSizeLen + n, true
}
