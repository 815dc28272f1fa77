package pipeline

import (
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
)

const (
	// idleFor is how long an unused connection stays in the pool.
	idleFor = 30 * time.Second
	// backOffFor is how long the mirror uses fewer connections to a broker after the broker has refused or throttled a connection.
	backOffFor = time.Minute
)

// rangeConnPool is a pool of extra connections to one source broker, over which several offset ranges of a partition are fetched in
// parallel. The link's lock guards the pool.
type rangeConnPool struct {
	idle []idleConn // the oldest first
	lent int
	// bound is a reduced maximum number of connections. It applies for a while after the broker has refused or throttled a connection.
	bound     int
	refusedAt time.Time
}

// idleConn is an unused connection to a source broker in a connection pool, with the time since which it has been unused.
type idleConn struct {
	*kconn.Conn
	since time.Time
}

func (l *link) backingOff(now time.Time) bool { return now.Sub(l.refusedAt) < backOffFor }

func (l *link) maxConns(now time.Time) int {
	if l.backingOff(now) {
		return min(l.capacity, l.bound)
	}
	return l.capacity
}

// backOff is called when a connection to the broker has failed or was throttled. For a while, it limits the pool to half of the connections
// that are in use now. If the broker has max.connections.per.ip, the mirror would otherwise use up the connections that Lockstep needs for
// its clients.
func (l *link) backOff(now time.Time) {
	if !l.backingOff(now) || l.lent/2 < l.bound {
		l.bound = l.lent / 2
	}
	l.refusedAt = now
	l.widenedAt = time.Time{}
	l.closeIdle(now)
}

// handleDialError is called when a fetcher can't connect. The cause may be the extra connections that the mirror has opened to the broker
// for a backlog. If there are any, handleDialError reduces their number.
func (l *link) handleDialError(now time.Time) {
	if !l.widenedAt.IsZero() || l.lent+len(l.idle) > 0 {
		l.backOff(now)
	}
}

// borrow returns a pooled connection to addr, or nil if the caller has to dial. Either way, the caller must call giveBack afterwards.
func (l *link) borrow(addr string) *kconn.Conn {
	for l.lent++; len(l.idle) > 0; {
		c := l.idle[len(l.idle)-1].Conn
		l.idle = slices.Delete(l.idle, len(l.idle)-1, len(l.idle))
		if c.Addr() == addr {
			return c
		}
		c.Close()
	}
	return nil
}

func (l *link) giveBack(c *kconn.Conn, now time.Time) {
	l.lent--
	switch {
	case c == nil, c.Closed():
	case l.lent+len(l.idle) >= l.maxConns(now):
		c.Close()
	default:
		l.idle = append(l.idle, idleConn{c, now})
	}
}

func (l *link) closeIdle(upTo time.Time) {
	for len(l.idle) > 0 && !l.idle[0].since.After(upTo) {
		l.idle[0].Close()
		l.idle = slices.Delete(l.idle, 0, 1)
	}
}
