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

// level says how far a front is shut. A switch shuts it, which is called the fence, so that the source takes no write that the copy would
// miss.
type level uint8

const (
	levelOpen    level = iota
	levelClosing       // clients may only finish their work, by commits and the like
	levelShut          // nothing passes that changes the cluster
)

// passes reports whether a front at this level lets a kind of request go on to the broker.
func (l level) passes(k switched.Kind) bool {
	switch {
	case l == levelOpen:
		return true
	case k == switched.Harmless:
		// Logins, Metadata and the like pass even a front that is shut.
		return true
	case l == levelClosing:
		// Clients may still commit or leave their group (Finishing) and ask for offsets (Asking), so that they can finish their work.
		return k == switched.Finishing || k == switched.Asking
	}
	return false
}

const (
	// fenceGrace is how long consumers get to commit the records that they have.
	fenceGrace = 25 * time.Millisecond
	fencePoll  = 2 * time.Millisecond
	// fenceStall is how long a fence waits for a client that has gone silent in the middle of a request.
	fenceStall = 500 * time.Millisecond
)

// Fence shuts the front until Open. It returns nil once the brokers have handled every write that was passed on (W7).
// It does not wait for long polls or rebalances. After an error the front stays shut. Fence is idempotent.
func (f *Front) Fence(ctx context.Context) error {
	g := f.beginFence()
	if g.route == nil {
		// The front has never been open, so it has passed no write on.
		return nil
	}

	if g.level == levelClosing {
		// Consumers get a moment to commit the records that they have, and then the front shuts.
		if f.tally.routed.Load() > 0 {
			backoff.Sleep(ctx, fenceGrace)
		}
		f.mu.Lock()
		if now := f.routing.Load(); now.level == levelClosing {
			f.set(&routing{route: now.route, level: levelShut})
		}
		f.mu.Unlock()
	}

	// A write that a broker handled after the switch has read the log's end could be missing on the other cluster (W7).
	for {
		busy, err := f.p.onLoops(f.unsettled)
		switch {
		case err != nil:
			return err
		case f.routing.Load().level != levelShut:
			// Writes may have passed again, so the count proves nothing.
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
		f.tally.begin()
		f.set(&routing{route: g.route, level: levelClosing})
		f.clusterOn(other).topology.poke()
		f.ahead = switched.TakeCensus(f.coordinators(other))
	}
	return f.routing.Load()
}

// Drop closes the connections to brokers that have not answered a Fence, and discards what was still to be sent to
// them. Their clients connect again and wait for Open.
func (f *Front) Drop() {
	f.mu.Lock()
	f.dropped = true
	f.mu.Unlock()
	_, _ = f.p.onLoops(func(l *loop) int { // a proxy that has ended has no connections
		f.sessionsOn(l, func(s *session) {
			if s.upstream != nil {
				f.tally.dropped.Add(1)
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

// unsettled counts a loop's connections on which a broker may still handle a write.
func (f *Front) unsettled(l *loop) (n int) {
	for s := range l.sessions {
		s.yieldToFence(f)
		if s.closed || s.front != f {
			continue
		}
		s.prove()
		if !s.closed && s.writing() {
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

// prove sends an ApiVersions after a Produce with acks=0, which gets no response. A broker handles a connection's requests one by one, so
// the response to the ApiVersions proves that the records were appended (W7). s.fifo lists the responses that the broker owes.
func (s *session) prove() {
	s.enter()
	defer s.leave()
	switch {
	case s.req.midFrame():
		if s.abandonedMidRequest() {
			// A broker discards half a request when the connection closes, so the fence need not wait for the rest.
			s.close(ReasonStalledFrame, nil)
		}
	case !s.fifo.unproven:
		// The newest request is no Produce with acks=0, so there is nothing to prove.
	case s.x != nil:
		// The proxy is handling a request itself. A later call sends the proof, if that is still needed.
	case s.awaitsLogin():
		// The proxy is logging in at the broker for this client, and the first response of that login is as good a proof.
	default:
		frame := protocol.AppendRequestHeader(make([]byte, protocol.FrameSizeLen, 32),
			protocol.KeyApiVersions, 0, 0, []byte(clientid.Fence))
		protocol.AppendFrameSize(frame[:0], len(frame)-protocol.FrameSizeLen)
		s.fifo.push(awaited{key: protocol.KeyApiVersions, kind: respProof})
		s.upstream.Write(frame)
	}
}

// abandonedMidRequest reports whether a client that has sent half a request has gone silent, and is owed no response.
func (s *session) abandonedMidRequest() bool {
	silent := time.Since(s.active) > fenceStall
	switch {
	case !silent:
		// The rest of the request may still come.
		return false
	case s.fifo.len() > s.streaming():
		// Earlier requests still await their responses, which the client must get first.
		return false
	}
	// While bytes of the client wait in the proxy, the silence may not be the client's fault.
	return len(s.pending) == 0 && s.upstream.Buffered() == 0
}

// streaming returns 1 if the newest entry of the fifo is a request that the client is still sending.
func (s *session) streaming() int {
	if s.req.left > 0 && !s.fifo.unproven {
		return 1
	}
	return 0
}

// writing reports whether the session has let a write in that the broker may not have handled yet.
func (s *session) writing() bool {
	switch {
	case s.fifo.unproven:
		// The newest request is a Produce with acks=0, and no response will tell when the broker has appended it.
		return true
	case s.req.midFrame():
		// A request is half sent, and may be a write.
		return true
	case s.unanswered(switched.Kind.Changes) > 0:
		// A write awaits its response.
		return true
	}

	// An earlier Produce with acks=0 counts until the request behind it has got its response.
	for a := range s.fifo.all {
		if a.proves {
			return true
		}
	}
	return false
}

// unanswered counts the client's open requests of some kinds.
func (s *session) unanswered(counts func(switched.Kind) bool) (n int) {
	for h := range s.openRequests {
		if counts(switched.KindOf(h.key)) {
			n++
		}
	}
	return n
}

// fenced reports whether the frame at the start of b must wait until the front lets it pass.
func (s *session) fenced(b []byte) bool {
	f := s.front
	if f == nil {
		return false
	}
	g := f.routing.Load()
	if g.route != s.route && s.goesOnLoggingIn(b) {
		// The front has moved, but a login that has begun goes on. kafkajs takes one that breaks off for a wrong password.
		s.visit.held = false
		return false
	}

	s.visit.held = s.mustWaitAtFront(g, b)
	if !s.visit.held {
		return false
	}

	if g.level != levelOpen {
		f.tally.waits()
	}
	s.watchHeartbeat(b)
	return true
}

// mustWaitAtFront reports whether a front has any reason to hold the frame at the start of b back. g says which cluster the front shows now
// (route), and how far it is shut.
func (s *session) mustWaitAtFront(g *routing, b []byte) bool {
	switch {
	case g.route != s.route:
		// The front has a new route, as after a switch, and this connection has not yet followed. The request would reach the broker that
		// it is leaving.
		return true
	case s.visit.settling.paused:
		// Front.Settle waits for the writes that this connection has under way, and has yet to record which those are. A further request
		// could keep it from doing so.
		return true
	case g.level != levelOpen && !g.level.admits(b) && !s.beatOverdue():
		// The fence is up, and stops this kind of request. Only a heartbeat of the consumer protocol that has waited too long
		// passes anyway, or its member's session would end (W45).
		return true
	case g.hold != nil && s.wouldBegin(g.hold, b):
		// A switch waits for the open transactions to end, and this request may begin a new one (W18).
		return true
	case s.awaitsSeats(b):
		// The request may name a group member that has moved to its seat. The proxy has yet to read from the ledger which member id the
		// seat has on this cluster. Under its old id, the member would be evicted.
		return true
	case s.gathers(b):
		// A Connect worker's SyncGroup waits for the other workers. If it formed the group alone, it would start all tasks a
		// second time (W19).
		return true
	}
	return false
}

// admits reports whether the frame at the start of b may pass. A Fetch waits, so that consumers read no more than they
// can commit. If it would hold up a commit or a heartbeat behind it, it passes, and loses its right to wait for records.
func (l level) admits(b []byte) bool {
	kind, size, ok := peekKind(b)
	switch {
	case !ok:
		// Too little of the frame has come to tell its kind.
		return false
	case kind != switched.Reading:
		return l.passes(kind)
	case len(b) <= size:
		// It is a Fetch, and no request waits behind it.
		return false
	}
	next, _, ok := peekKind(b[size:])
	return ok && l.passes(next) && switched.DontWait(b[protocol.FrameSizeLen:size])
}

// peekKind returns the kind and the whole length of the frame at the start of b. ok is false if b is too short. What is
// no known request is harmless: it is a SASL token, or inspect refuses it.
func peekKind(b []byte) (kind switched.Kind, size int, ok bool) {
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
