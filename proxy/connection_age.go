package proxy

import (
	"math/rand/v2"
	"time"
)

// A client that keeps its connections for days never moves to an instance that was added later. So Limits.MaxAge closes
// an old connection as soon as it is idle, and the client reconnects through its load balancer or DNS. A connection
// that is never idle is drained after a further Limits.DrainTimeout.

// ageSpread keeps connections that began together from ending together. Each connection's maximum age is Limits.MaxAge times a random
// factor between 1-ageSpread and 1.
const ageSpread = 0.2

func randomShare() float64 { return 1 - ageSpread*rand.Float64() }

// overAge returns the time by which the session exceeds its maximum age.
func (s *session) overAge(lim *Limits, now time.Time) (over time.Duration, limited bool) {
	return now.Sub(s.started) - time.Duration(float64(lim.MaxAge)*s.ageShare), lim.MaxAge > 0
}

// untilAgeCheck returns the time until checkAge must next run.
func (s *session) untilAgeCheck(lim *Limits) time.Duration {
	over, limited := s.overAge(lim, time.Now())
	switch {
	case !limited, s.closeWhenIdle && s.draining:
		// No check is due: either the age has no limit, or the session is too old and is already draining. Returning IdleTimeout causes no
		// extra check, because the session's timer fires that often anyway.
		return lim.IdleTimeout
	case over < 0:
		return -over
	}
	return max(lim.DrainTimeout-over, 0)
}

func (s *session) checkAge(lim *Limits, now time.Time) {
	s.enter()
	defer s.leave()
	over, limited := s.overAge(lim, now)
	s.closeWhenIdle = limited && over >= 0

	// A session that has reached its maximum age closes as soon as it is idle. If it is still open DrainTimeout later, it stops taking
	// requests.
	neverIdle := s.closeWhenIdle && over >= lim.DrainTimeout
	s.draining = s.draining || neverIdle
}
