package proxy

import (
	"time"

	"github.com/lockstep-kafka/lockstep/proxy/internal/switched"
)

// An instance that has been silent for long may have been forgotten, and the clients may have been switched without it. Its front is then
// shut. But a process that was frozen may run its event loops before anything shuts the front. So the sessions ask for themselves (W48).

// promisePoll is how often a request that waits in an open front asks again whether the instance may serve.
const promisePoll = 100 * time.Millisecond

// ServeWhile makes the front serve clients only while mayServe returns true. At other times, requests wait as during a switch, and a
// connection closes if a broker responds to an earlier request. mayServe must not block.
func (f *Front) ServeWhile(mayServe func() bool) { f.mayServe.Store(&mayServe) }

func (s *session) mayBeForgotten() bool {
	if s.front == nil {
		return false
	}
	mayServe := s.front.root().mayServe.Load()
	return mayServe != nil && !(*mayServe)()
}

// awaitsRenewal reports whether the frame at the start of b must wait until the instance has renewed its entry in a ledger.
func (s *session) awaitsRenewal(b []byte) bool {
	if !s.mayBeForgotten() {
		return false
	}
	if kind, _, ok := peekKind(b); ok && kind == switched.Harmless {
		return false
	}

	// If the renewal comes before the front is shut, the front never opens again, and nothing else would wake the session.
	if !s.frontState.pollsPromise {
		s.frontState.pollsPromise = true
		s.l.AfterFunc(promisePoll, func() {
			s.frontState.pollsPromise = false
			if !s.closed {
				s.frontChanged()
			}
		})
	}
	return true
}

// responseIsTooLate reports whether the bytes that have just come from the broker must not reach the client. A request that was passed on
// in time can be delayed for any time, in a frozen machine or on a broken link. So the broker may have handled it after a switch. Its
// response would acknowledge a write that the clients' cluster lacks, or show offsets that are no longer valid.
func (s *session) responseIsTooLate() bool {
	return s.mayBeForgotten() && s.countOpen(func(k switched.RequestKind) bool { return k != switched.Harmless }) > 0
}
