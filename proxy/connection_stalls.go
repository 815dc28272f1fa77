package proxy

import "time"

// stallBytes is the least number of bytes that must be transferred within a time limit. So a client that sends or reads only a byte now and
// then (slow loris) counts as stalled.
const stallBytes = 64 << 10

// stallCheck holds a connection's byte counts at the last periodic check, to detect a client that sends or reads too slowly. A timer runs
// the checks, so they add no cost to the transfer of bytes.
type stallCheck struct {
	received int64 // bytes received from the client so far

	frame         int64     // identifies the frame that the client is sending; 0 if there is none, or reading is paused
	frameAt       time.Time // when the measurement of this frame began
	frameReceived int64     // the value of received at frameAt
	backlog       int64     // bytes that were buffered for the client at backlogAt; 0 if none
	backlogAt     time.Time
	backlogSent   int64 // bytes that the client had read at backlogAt
}

// stalledFrame reports whether the client has begun a request and sends it too slowly. Time in which the proxy doesn't read from the client
// does not count.
func (s *session) stalledFrame(now time.Time, limit time.Duration) bool {
	st := &s.stall
	if !s.req.midFrame() || s.delaysClient() {
		// No request is half received, or the delay is the proxy's own. The measurement begins anew later.
		st.frame = 0
		return false
	}
	// This number identifies the half-received request. s.requests grows only when a request's header is complete, so the number is even
	// during the header, and odd during the body.
	frame := 2*s.requests + 1
	if len(s.req.carry) > 0 {
		frame++
	}
	if st.frame != frame || st.received-st.frameReceived >= stallBytes {
		st.frame = frame
		st.frameAt = now
		st.frameReceived = st.received
		return false
	}
	return now.Sub(st.frameAt) >= limit
}

// delaysClient reports whether the proxy itself can accept no more of the client's bytes. A delay is then not the client's fault.
func (s *session) delaysClient() bool {
	switch {
	case s.upstreamFull || s.upstream == nil:
		// The broker is slow to read, or is not connected yet.
		return true
	case s.reqMemory.request != nil:
		// The proxy has to buffer the request whole, and waits for room in its memory budget.
		return true
	}
	// Bytes that the client has already sent are still waiting to be consumed.
	return len(s.pending) > 0
}

// slowConsumer reports whether the client reads its buffered responses too slowly.
func (s *session) slowConsumer(now time.Time, limit time.Duration) bool {
	st := &s.stall
	waits := int64(s.client.Buffered())
	sent := s.client.BytesSent()
	if waits == 0 {
		st.backlog = 0
		return false
	}
	if st.backlog == 0 || sent-st.backlogSent >= min(st.backlog, stallBytes) {
		st.backlog = waits
		st.backlogAt = now
		st.backlogSent = sent
		return false
	}
	return now.Sub(st.backlogAt) >= limit
}
