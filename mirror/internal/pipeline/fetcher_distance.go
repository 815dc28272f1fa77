package pipeline

import "time"

const (
	// settled is the number of answers after which a long round trip is believed. A busy broker may have delayed the
	// first ones.
	settled = 5
	// A round trip of surelyFar times FarAway is believed at once.
	surelyFar = 4
)

// distance is what one connection has found out about its broker.
type distance struct {
	answers   int
	near, far bool
}

// learn takes the connection's shortest round trip after an answer, and reports whether there is news. One quick answer
// proves that a broker is near. Slow ones may only mean that it is overloaded, which more connections would make worse.
// So it counts as far only if those are needed, by a backlog or by a protected topic.
func (d *distance) learn(rtt, farAway time.Duration, needed bool) (news bool) {
	was := *d
	d.answers++
	switch {
	case rtt <= farAway:
		d.near, d.far = true, false
	case needed && (d.answers >= settled || rtt > surelyFar*farAway):
		d.far = true
	}
	return d.near != was.near || d.far != was.far
}
