package pipeline

import (
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
)

// idleFor is how long an unused connection stays in the pool.
const idleFor = 30 * time.Second

// rangeConnPool is a pool of extra connections to one source broker, over which several offset ranges of a partition are fetched in
// parallel. The link's lock guards the pool.
type rangeConnPool struct {
	idle []idleConn // the oldest first
	lent int
}

// idleConn is an unused connection to a source broker in a connection pool, with the time since which it has been unused.
type idleConn struct {
	*kconn.Conn
	since time.Time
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
	case l.lent+len(l.idle) >= l.maxConns():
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
