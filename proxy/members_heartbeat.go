package proxy

import (
	"encoding/binary"
	"time"

	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/switched"
)

// Responses come in the order of their requests, so a heartbeat can't overtake a request that waits for a switch. If the wait lasted long,
// the member would be removed from its group (W19). So the front itself responds to the waiting request, with a retriable error or an empty
// Fetch response. The heartbeat can then go on, and the client repeats the other request.

// heartbeatWait is how long a heartbeat may wait behind another request. Most switches are over by then, and the shortest default session
// timeout is 10 s.
const heartbeatWait = 2 * time.Second

// hasHeartbeatBehind reports whether a heartbeat follows the frame at the start of b.
func hasHeartbeatBehind(b []byte) bool {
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

// watchHeartbeat starts the timers that keep a heartbeat from waiting too long. b holds the bytes of a client whose next request waits at
// the front.
func (s *session) watchHeartbeat(b []byte) {
	if !s.frontState.heartbeatTimer && hasHeartbeatBehind(b) {
		s.frontState.heartbeatTimer = true
		s.l.AfterFunc(heartbeatWait, s.unblockHeartbeat)
	}
	if v := &s.frontState; v.heartbeatSince.IsZero() && beginsWith(b, protocol.KeyConsumerGroupHeartbeat) {
		v.heartbeatSince = time.Now()
		s.l.AfterFunc(heartbeatLimit, func() {
			if !s.closed {
				s.frontChanged()
			}
		})
	}
}

func beginsWith(b []byte, key int16) bool {
	return len(b) >= protocol.FrameSizeLen+minRequest && int16(binary.BigEndian.Uint16(b[protocol.FrameSizeLen:])) == key
}

// heartbeatLimit is how long a ConsumerGroupHeartbeat may wait for a switch. It is longer than the default of --max-pause, and shorter than
// the 10 s after which franz-go gives a request up.
const heartbeatLimit = 7 * time.Second

// heartbeatOverdue reports whether a ConsumerGroupHeartbeat has waited for a switch for heartbeatLimit. The front then forwards the
// heartbeat, to keep the member's session from timing out. But the front replaces the broker's response with NOT_COORDINATOR, so that the
// member gets no new assignment during the switch (W45).
func (s *session) heartbeatOverdue() bool {
	return !s.frontState.heartbeatSince.IsZero() && time.Since(s.frontState.heartbeatSince) >= heartbeatLimit
}

// unblockHeartbeat keeps a member in its group when its heartbeat is queued behind requests that wait for a switch. The front responds to
// those requests itself, so that the heartbeat can go to the broker. The front can do that only for requests that have a response which
// means "try again".
func (s *session) unblockHeartbeat() {
	s.enter()
	defer s.leave()
	defer func() { s.frontState.heartbeatTimer = false }()

	switch {
	case s.closed:
		return
	case s.blocked():
		// The session takes no request at all for now, so the heartbeat would gain nothing.
		return
	case s.inflight.len() > 0 || s.req.midFrame() || s.resp.midFrame():
		// An earlier request or response is still under way, and the front's own response must not overtake it.
		return
	case s.outdated(s.route):
		// The front now sends its clients to the other cluster. The heartbeat must wait until this connection has moved there too.
		return
	}

	for hasHeartbeatBehind(s.pending) && s.waitsAtFront(s.pending) {
		_, size, _ := peekKind(s.pending)
		response := s.retryResponse(s.pending[protocol.FrameSizeLen:size])
		if response == nil {
			return
		}
		s.deliver(response)
		s.requests++
		s.dropPending(size)
	}
}

// fetchWithError is the first version of Fetch whose response has a top-level error code.
const fetchWithError = 7

// retryResponse returns a response that makes the client send the request again, or nil if the request has no such response.
func (s *session) retryResponse(request []byte) []byte {
	hdr, err := protocol.ParseRequestHeader(request)
	if api, _ := protocol.LookupAPI(hdr.Key); err != nil || hdr.Version < api.Min || hdr.Version > api.Max {
		return nil
	}
	head := requestHead{key: hdr.Key, version: hdr.Version, corr: hdr.CorrelationID}
	if hdr.Key == protocol.KeyFetch && hdr.Version >= fetchWithError {
		return responseFrame(head, s.noRecordsBody(hdr.Version))
	}
	if body := switched.RetryLaterResponse(hdr, request); body != nil {
		return responseFrame(head, body)
	}
	return nil
}

const (
	// workersSpread is how far apart in time Kafka Connect's workers may join their group after a move. One login may take a second longer
	// than another, and a worker learns from a heartbeat up to 3 s later that it must join.
	workersSpread = 4 * time.Second
	// workersMaxWait is how long after a switch Kafka Connect's workers may be made to wait for one another. A worker that arrives later
	// was not moved by the switch.
	workersMaxWait = 20 * time.Second
)

// workersWaitLeft returns how long a Kafka Connect worker's SyncGroup must still wait, so that the worker doesn't form its group alone
// after a switch. The argument is the time since the clients moved.
//
// The wait ends workersSpread after the first SyncGroup of any worker. It is measured from that request, because many logins at once can
// delay all workers alike. But it is measured from memberLag at the earliest, because the front closes the workers' old connections only
// then.
func (r *route) workersWaitLeft(after time.Duration) time.Duration {
	r.workersDeadline.CompareAndSwap(0, int64(min(max(after, memberLag)+workersSpread, workersMaxWait)))
	return time.Duration(r.workersDeadline.Load()) - after
}

// awaitsWorkers reports whether the frame at the start of b is a Kafka Connect worker's SyncGroup that must wait for the other workers
// (W19). The workers keep running their tasks while they join again. So a worker that formed the group alone would start all tasks a second
// time.
//
// Delaying the SyncGroup is enough, because an assignment takes effect only with it. If another worker joins meanwhile, the broker refuses
// the delayed SyncGroup, and the workers form the group together.
func (s *session) awaitsWorkers(b []byte) bool {
	if !beginsWith(b, protocol.KeySyncGroup) {
		return false
	}
	after := time.Since(s.route.movedAt)
	if after >= workersMaxWait || !switched.IsConnectSync(b[protocol.FrameSizeLen:]) {
		return false
	}
	left := s.route.workersWaitLeft(after)
	if left <= 0 {
		return false
	}
	if !s.frontState.workersTimer {
		s.frontState.workersTimer = true
		s.l.AfterFunc(left, func() {
			s.frontState.workersTimer = false
			if !s.closed {
				s.frontChanged()
			}
		})
	}
	return true
}
