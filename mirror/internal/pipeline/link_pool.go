package pipeline

import (
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
)

const (
	// idleFor is how long a connection waits for the next range.
	idleFor = 30 * time.Second
	// waryFor is how long a link keeps to fewer connections after the broker has refused or throttled one.
	waryFor = time.Minute
)

// lending holds a link's connections for ranges. Its methods need the link's lock.
type lending struct {
	idle    []idleConn // the oldest first
	lent    int
	bound   int // takes the place of room for waryFor after refused
	refused time.Time
}

type idleConn struct {
	*kconn.Conn
	since time.Time
}

func (l *link) wary(now time.Time) bool { return now.Sub(l.refused) < waryFor }

func (l *link) most(now time.Time) int {
	if l.wary(now) {
		return min(l.room, l.bound)
	}
	return l.room
}

// backOff leaves the broker half of the connections that it has allowed. With max.connections.per.ip, Lockstep would otherwise
// shut its own clients out.
func (l *link) backOff(now time.Time) {
	if !l.wary(now) || l.lent/2 < l.bound {
		l.bound = l.lent / 2
	}
	l.refused = now
	l.needed = time.Time{}
	l.closeIdle(now)
}

// makeWay is called when a fetcher can't connect, which the link's further connections may have caused.
func (l *link) makeWay(now time.Time) {
	if !l.needed.IsZero() || l.lent+len(l.idle) > 0 {
		l.backOff(now)
	}
}

// borrow returns nil if the caller has to dial. Either way, giveBack must follow.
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
	case l.lent+len(l.idle) >= l.most(now):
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
