package proxy

import "time"

// stallBytes is the least that must move within a time limit: a peer that sends
// or takes a byte now and then (slow loris) is as good as one that does nothing.
const stallBytes = 64 << 10

// stall records a session's progress at the last check. A timer does the checks, so they cost nothing where bytes move.
type stall struct {
	in int64 // bytes of the client so far

	frame    int64     // which frame the client is in; 0: in none, or it is not read
	frameAt  time.Time // when the measurement of this frame began
	frameIn  int64     // the value of in at frameAt
	backlog  int64     // bytes that wait for the client; 0: none
	backAt   time.Time
	backSent int64 // bytes that the client had taken at backAt
}

// stalledFrame reports whether the client has begun a request and sends it too slowly. Time in which the client is
// paused does not count.
func (s *session) stalledFrame(now time.Time, limit time.Duration) bool {
	st := &s.stall
	if !s.req.midFrame() || s.holdsClientUp() {
		// No request is half received, or the delay is the proxy's own. The measurement begins anew later.
		st.frame = 0
		return false
	}
	frame := 2*s.requests + 1 // requests are counted when their header is there
	if len(s.req.carry) > 0 {
		frame++
	}
	if st.frame != frame || st.in-st.frameIn >= stallBytes {
		st.frame = frame
		st.frameAt = now
		st.frameIn = st.in
		return false
	}
	return now.Sub(st.frameAt) >= limit
}

// holdsClientUp reports whether the proxy itself can take no more of the client's bytes, so that a delay is not the client's fault.
func (s *session) holdsClientUp() bool {
	switch {
	case s.upstreamFull || s.upstream == nil:
		// The broker is slow to read, or is not connected yet.
		return true
	case s.asked.claim != nil:
		// The proxy has to buffer the request whole, and waits for room in its memory budget.
		return true
	}
	// Bytes that the client has already sent are still waiting to be consumed.
	return len(s.pending) > 0
}

// slowConsumer reports whether the client reads its buffered answers too slowly.
func (s *session) slowConsumer(now time.Time, limit time.Duration) bool {
	st := &s.stall
	waits := int64(s.client.Buffered())
	sent := s.client.Progress()
	if waits == 0 {
		st.backlog = 0
		return false
	}
	if st.backlog == 0 || sent-st.backSent >= min(st.backlog, stallBytes) {
		st.backlog = waits
		st.backAt = now
		st.backSent = sent
		return false
	}
	return now.Sub(st.backAt) >= limit
}
