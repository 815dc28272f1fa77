package proxy

import (
	"bytes"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/switched"
	"github.com/lockstep-kafka/lockstep/proxy/internal/virtual"
)

// A closed connection costs clients more than an election does. franz-go doubles its back-off, and sarama's producer
// uses up its retries and can double records. So where it can, a move keeps the client's connection and replaces only
// the broker behind it. The new broker's NOT_LEADER and NOT_COORDINATOR then send the client on.

// portable reports whether what the client has agreed on this connection also holds at the cluster that its front
// shows now. A login that a broker has verified never does, because the proxy keeps no credentials to repeat it with (W14).
func (s *session) portable() bool {
	there := s.front.routing.Load().route.topology.snap.Load().common
	switch {
	case s.listener.CloseAtSwitch:
		// The listener is configured to close all its connections at a switch.
		return false
	case !s.keepsLogin():
		// The client itself must log in at the other cluster, which takes a new connection.
		return false
	case s.draining:
		// The connection is about to close anyway.
		return false
	}
	// The client goes on using the API versions that it has chosen here, so the other cluster must support them.
	return there.covers(s.visit.offered)
}

// onlyWaits reports whether the session can leave its broker right now without the client losing anything. No frame may be under way, and
// the broker may owe only responses that the front can give in its place, such as an empty one to a Fetch.
func (s *session) onlyWaits() bool {
	switch {
	case s.writing():
		// Only the broker can tell what becomes of a write that it may not have handled yet.
		return false
	case s.resp.midFrame():
		// The broker has sent only a part of a response.
		return false
	case s.asked.claim != nil || s.answers.claim != nil:
		// A request or a response has begun to arrive, and waits for room in the proxy's memory budget.
		return false
	case len(s.held.list) > 0:
		// Responses are held for zero_loss, and must reach the client before any later one.
		return false
	}

	for h := range s.openRequests {
		if s.endOfWait(h) == nil {
			return false
		}
	}
	return true
}

// carryOver parts a session from its broker. The client's next request dials the other cluster.
func (s *session) carryOver() {
	s.enter()
	defer s.leave()
	for h := range s.openRequests {
		s.client.Write(s.endOfWait(h))
	}
	s.abandonRequests()
	s.endSwap()
	s.endHearing()
	s.upstream.Finish(s.p.limits().linger())
	s.front.tally.routed.Add(-1)
	s.log.Debug("the connection stays open, and gets a broker of the other cluster")

	s.upstream = nil
	s.upstreamFull = false
	s.route = nil
	s.known = nil
	s.state = virtual.ConnState{}
	s.brokerID = s.visit.wanted
	s.visit.departure = departure{}
	s.visit.throttle = throttle{}
}

// endOfWait returns the answer that ends a request which brokers keep for long, or nil for any other request.
func (s *session) endOfWait(h requestHead) []byte {
	if h.key == protocol.KeyFetch {
		return framed(h, s.noRecords(h.version))
	}
	if body := switched.Resigned(h.key, h.version); body != nil {
		return framed(h, body)
	}
	return nil
}

// noRecords returns the body of an answer on which the client sends a whole Fetch at once. kafka-go has no fetch sessions, and
// would hand an error about one to its application.
func (s *session) noRecords(version int16) []byte {
	if s.visit.sessionless {
		return emptyFetch(version, 0)
	}
	return noFetchSession(version)
}

// noFetchSession returns the body of an answer that ends a fetch session. franz-go would stop using them after an answer without an
// error, and after FETCH_SESSION_ID_NOT_FOUND for a session's first request (source.fetch in kgo/source.go).
func noFetchSession(version int16) []byte {
	return emptyFetch(version, kerr.InvalidFetchSessionEpoch.Code)
}

func emptyFetch(version, code int16) []byte {
	var body protocol.Parts
	(&protocol.FetchResponse{Version: version, ErrorCode: code}).Encode(&body)
	return bytes.Join(body.Bufs(), nil)
}

func framed(h requestHead, body []byte) []byte {
	frame := protocol.AppendResponseHeader(make([]byte, protocol.FrameSizeLen, 32), h.key, h.version, h.corr)
	frame = append(frame, body...)
	protocol.AppendFrameSize(frame[:0], len(frame)-protocol.FrameSizeLen)
	return frame
}
