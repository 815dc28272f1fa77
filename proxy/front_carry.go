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
// shows now. A login never does, because the proxy keeps no credentials to repeat it with (W14).
func (s *session) portable() bool {
	there := s.front.routing.Load().route.topology.snap.Load().common
	return !s.listener.CloseAtSwitch && !s.visit.loggedIn && !s.draining && there.covers(s.visit.offered)
}

// onlyWaits reports whether the broker owes nothing but answers that the front can give in its place, and no frame is under way.
func (s *session) onlyWaits() bool {
	if s.writing() || s.resp.midFrame() || s.asked.claim != nil || s.answers.claim != nil || len(s.held.list) > 0 {
		return false
	}
	for h := range s.openRequests {
		if endOfWait(h) == nil {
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
		s.client.Write(endOfWait(h))
	}
	s.abandonRequests()
	s.upstream.Finish(s.p.limits().linger())
	s.front.tally.routed.Add(-1)
	s.log.Debug("the connection stays open, and gets a broker of the other cluster")

	s.upstream, s.upstreamFull, s.route, s.known, s.state = nil, false, nil, nil, virtual.ConnState{}
	s.brokerID = s.visit.wanted
	s.visit.departure, s.visit.throttle = departure{}, throttle{}
}

// endOfWait returns the answer that ends a request which brokers keep for long, or nil for any other request.
func endOfWait(h requestHead) []byte {
	if h.key == protocol.KeyFetch {
		return endOfFetch(h)
	}
	if body := switched.Resigned(h.key, h.version); body != nil {
		return framed(h, body)
	}
	return nil
}

// endOfFetch returns an answer without records, on which clients send a whole Fetch at once. franz-go would stop using
// fetch sessions after an answer without an error, and after FETCH_SESSION_ID_NOT_FOUND for a session's first request
// (source.fetch in kgo/source.go).
func endOfFetch(h requestHead) []byte { return framed(h, noFetchSession(h.version)) }

// noFetchSession returns the body of that answer.
func noFetchSession(version int16) []byte {
	var body protocol.Parts
	(&protocol.FetchResponse{Version: version, ErrorCode: kerr.InvalidFetchSessionEpoch.Code}).Encode(&body)
	return bytes.Join(body.Bufs(), nil)
}

func framed(h requestHead, body []byte) []byte {
	frame := protocol.AppendResponseHeader(make([]byte, protocol.FrameSizeLen, 32), h.key, h.version, h.corr)
	frame = append(frame, body...)
	protocol.AppendFrameSize(frame[:0], len(frame)-protocol.FrameSizeLen)
	return frame
}
