package proxy

import (
	"bytes"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/switched"
	"github.com/lockstep-kafka/lockstep/proxy/internal/virtual"
)

// A closed connection costs clients more than a leader election does. franz-go doubles its back-off, and sarama's producer uses up its
// retries and can duplicate records. So where possible, a front that moves a client keeps the client's connection, and replaces only the
// broker behind it. The new broker's NOT_LEADER and NOT_COORDINATOR errors then direct the client to the right brokers.

// canKeepConnection reports whether the client's connection can stay open when it moves to the front's current cluster. The connection's
// login and API versions must be valid on that cluster too. If a broker has verified the client's login, the connection must close, because
// the proxy keeps no credentials with which to repeat the login (W14).
func (s *session) canKeepConnection() bool {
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
	// The client goes on using the API versions that it has chosen on this connection, so the other cluster must support them.
	return there.covers(s.frontState.offered)
}

// canLeaveBroker reports whether the session can give up its broker connection right now without the client losing anything. No frame may
// be half transferred. The front must also be able to respond to each open request itself, as it can to a Fetch with an empty response.
func (s *session) canLeaveBroker() bool {
	switch {
	case s.hasOpenWrites():
		// A write may still be open, and only the broker can report its outcome.
		return false
	case s.resp.midFrame():
		// The broker has sent only a part of a response.
		return false
	case s.reqMemory.request != nil || s.respMemory.request != nil:
		// A request or a response has begun to arrive, and waits for room in the proxy's memory budget.
		return false
	case len(s.held.list) > 0:
		// Responses are held for zero_loss, and must reach the client before any later response.
		return false
	}

	for h := range s.openRequests {
		if s.longPollResponse(h) == nil {
			return false
		}
	}
	return true
}

// leaveBroker ends the session's broker connection, and keeps the client's connection open. At the client's next request, the session dials
// the other cluster.
func (s *session) leaveBroker() {
	s.enter()
	defer s.leave()
	for h := range s.openRequests {
		s.client.Write(s.longPollResponse(h))
	}
	s.abandonRequests()
	s.endSwap()
	s.endSampling()
	s.upstream.Finish(s.p.limits().linger())
	s.front.stats.routed.Add(-1)
	s.log.Debug("the connection stays open, and gets a broker of the other cluster")

	s.upstream = nil
	s.upstreamFull = false
	s.route = nil
	s.apiVersions = nil
	s.state = virtual.ConnState{}
	s.brokerID = s.frontState.wantedBroker
	s.frontState.moveState = moveState{}
	s.frontState.throttle = throttleState{}
}

// longPollResponse returns the front's own response to a long poll, such as a Fetch or a JoinGroup. The front sends this response so that
// the connection can move to the other cluster without waiting for the broker. The result is nil for any other request.
func (s *session) longPollResponse(h requestHead) []byte {
	if h.key == protocol.KeyFetch {
		return responseFrame(h, s.noRecordsBody(h.version))
	}
	if body := switched.NotCoordinatorResponse(h.key, h.version); body != nil {
		return responseFrame(h, body)
	}
	return nil
}

// noRecordsBody returns the body of a Fetch response without records, after which the client sends a full Fetch at once. If the client has
// a fetch session, the response has an error code that ends that session. Otherwise the response has no error code, because kafka-go would
// pass an error about fetch sessions to its application.
func (s *session) noRecordsBody(version int16) []byte {
	if s.frontState.sessionless {
		return emptyFetch(version, 0)
	}
	return noFetchSession(version)
}

// noFetchSession returns the body of a Fetch response that ends a fetch session, with INVALID_FETCH_SESSION_EPOCH. Two other responses
// would make franz-go stop using fetch sessions altogether: one without an error, and FETCH_SESSION_ID_NOT_FOUND for a session's first
// request (source.fetch in kgo/source.go).
func noFetchSession(version int16) []byte {
	return emptyFetch(version, kerr.InvalidFetchSessionEpoch.Code)
}

func emptyFetch(version, code int16) []byte {
	var body protocol.Parts
	(&protocol.FetchResponse{Version: version, ErrorCode: code}).Encode(&body)
	return bytes.Join(body.Bufs(), nil)
}

func responseFrame(h requestHead, body []byte) []byte {
	frame := protocol.AppendResponseHeader(make([]byte, protocol.FrameSizeLen, 32), h.key, h.version, h.corr)
	frame = append(frame, body...)
	protocol.AppendFrameSize(frame[:0], len(frame)-protocol.FrameSizeLen)
	return frame
}
