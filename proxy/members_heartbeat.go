package proxy

import (
	"encoding/binary"
	"time"

	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/switched"
)

// Answers come in the order of their requests, so a heartbeat can't overtake a request that the front holds. If the wait
// lasted, the member would lose its group (W19). The front then answers the held request itself, and the client repeats it.

// heartbeatWait is how long a heartbeat may wait. Most switches are over by then, and the shortest stock session has 10 s.
const heartbeatWait = 2 * time.Second

// holdsUpHeartbeat reports whether a heartbeat follows the frame at the start of b.
func holdsUpHeartbeat(b []byte) bool {
	for {
		_, size, _ := peekKind(b)
		if size == 0 || len(b) < size+protocol.FrameSizeLen+minRequest {
			return false
		}
		b = b[size:]
		if switched.IsHeartbeat(int16(binary.BigEndian.Uint16(b[protocol.FrameSizeLen:]))) {
			return true
		}
	}
}

// watchHeartbeat sees the bytes of a client whose next request is held.
func (s *session) watchHeartbeat(b []byte) {
	if !s.visit.urgent && holdsUpHeartbeat(b) {
		s.visit.urgent = true
		s.l.AfterFunc(heartbeatWait, s.makeWay)
	}
	if v := &s.visit; v.beatHeld.IsZero() && beginsWith(b, protocol.KeyConsumerGroupHeartbeat) {
		v.beatHeld = time.Now()
		s.l.AfterFunc(beatLimit, func() {
			if !s.closed {
				s.gateChanged()
			}
		})
	}
}

func beginsWith(b []byte, key int16) bool {
	return len(b) >= protocol.FrameSizeLen+minRequest && int16(binary.BigEndian.Uint16(b[protocol.FrameSizeLen:])) == key
}

// beatLimit outlasts the default of --max-pause, and is less than the 10 s after which franz-go gives a request up.
const beatLimit = 7 * time.Second

// beatOverdue reports whether the fence has held a heartbeat of the consumer protocol for so long that it must pass, or its member's
// session would end. The client then gets NOT_COORDINATOR in place of the answer, so no partition changes hands (W45).
func (s *session) beatOverdue() bool {
	return !s.visit.beatHeld.IsZero() && time.Since(s.visit.beatHeld) >= beatLimit
}

// makeWay responds itself to the requests that wait for a switch in front of a heartbeat, so that the member keeps its group. It can do
// that only for requests that have a response which means "try again".
func (s *session) makeWay() {
	s.enter()
	defer s.leave()
	defer func() { s.visit.urgent = false }()

	switch {
	case s.closed:
		return
	case s.blocked():
		// The session takes no request at all for now, so the heartbeat would gain nothing.
		return
	case s.fifo.len() > 0 || s.req.midFrame() || s.resp.midFrame():
		// An earlier request or response is still under way, and the front's own response must not overtake it.
		return
	case s.outdated(s.route):
		// The front now sends its clients to the other cluster. The heartbeat must wait until this connection leads there too.
		return
	}

	for holdsUpHeartbeat(s.pending) && s.fenced(s.pending) {
		_, size, _ := peekKind(s.pending)
		answer := s.answerLater(s.pending[protocol.FrameSizeLen:size])
		if answer == nil {
			return
		}
		s.deliver(answer)
		s.requests++
		s.dropPending(size)
	}
}

// fetchWithError is the first version of Fetch whose answer has an error code of its own.
const fetchWithError = 7

func (s *session) answerLater(request []byte) []byte {
	hdr, err := protocol.ParseRequestHeader(request)
	if api, _ := protocol.LookupAPI(hdr.Key); err != nil || hdr.Version < api.Min || hdr.Version > api.Max {
		return nil
	}
	head := requestHead{key: hdr.Key, version: hdr.Version, corr: hdr.CorrelationID}
	if hdr.Key == protocol.KeyFetch && hdr.Version >= fetchWithError {
		return framed(head, s.noRecords(hdr.Version))
	}
	if body := switched.Later(hdr, request); body != nil {
		return framed(head, body)
	}
	return nil
}

const (
	// gatherSpread is how far apart Connect's workers join their group after a move: one login may take a second longer than
	// another, and a heartbeat up to 3 s later tells a worker that it must join.
	gatherSpread = 4 * time.Second
	// gatherLongest ends the wait, because a worker that comes later is not one that has moved.
	gatherLongest = 20 * time.Second
)

// gatherLeft returns how long a worker must wait that arrives some time after the move. The first one sets the end, because
// many logins at once can delay all workers alike. It can't be sooner than memberLag, when their connections close.
func (r *route) gatherLeft(after time.Duration) time.Duration {
	r.gathered.CompareAndSwap(0, int64(min(max(after, memberLag)+gatherSpread, gatherLongest)))
	return time.Duration(r.gathered.Load()) - after
}

// gathers reports whether the frame at the start of b must wait for the other workers of its Connect cluster (W19). They
// run their tasks while they join again, so a worker that formed the group alone would start them all a second time. An
// assignment counts only with its SyncGroup, which the broker refuses once another member has joined.
func (s *session) gathers(b []byte) bool {
	if !beginsWith(b, protocol.KeySyncGroup) {
		return false
	}
	after := time.Since(s.route.moved)
	if after >= gatherLongest || !switched.SyncsWorkers(b[protocol.FrameSizeLen:]) {
		return false
	}
	left := s.route.gatherLeft(after)
	if left <= 0 {
		return false
	}
	if !s.visit.gathering {
		s.visit.gathering = true
		s.l.AfterFunc(left, func() {
			s.visit.gathering = false
			if !s.closed {
				s.gateChanged()
			}
		})
	}
	return true
}
