package pipeline

import (
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/zeroloss/priority"
)

// A connection carries one TCP window in each round trip, and a stock broker keeps that window small. Further connections help until the
// network's bandwidth is used up. Beyond that point, they only take bandwidth from other traffic, such as the partitions that zero_loss
// protects. So a backlog gets only as many connections as its measured responses show to be useful. A lane is one fetcher with its
// connection.

const (
	// fewLanes is the smallest number of fetchers that keeps the network busy while one fetcher waits for its next response. If zero_loss
	// protects some topics, the unprotected topics begin with this many fetchers.
	fewLanes = 2
	// farLanes is the number of fetchers for a distant broker. Several small responses are written and freed sooner than one large
	// response.
	farLanes = 16
	// wideLanes is the raised number of fetchers for a distant broker. It applies while at least widenFrom fetchers have a backlog and are
	// limited by a small TCP window, and for wideFor afterwards.
	wideLanes = 32
	widenFrom = farLanes * 3 / 4
	wideFor   = time.Minute
	// maxBusyConns bounds the connections that carry a backlog at once, counting the connections of both fetchers and rangeReaders.
	maxBusyConns = 48
	// laneBytes is a throughput, in bytes per round trip, that even the smallest socket buffers allow. So a connection that gets less than
	// half of laneBytes is surely limited by the bandwidth.
	laneBytes = 32 << 10
)

// link represents the network path to one source broker, as the partitions of one priority use it. It estimates how many parallel
// connections the bandwidth can fill, and pools the extra connections. Its lock is taken after all other locks.
type link struct {
	mu       sync.Mutex
	capacity int // how many busy connections the bandwidth can fill
	behind   int // the number of fetchers with a backlog
	readers  int // the number of partitions that are fetched in parallel ranges
	// widenedAt is when the number of fetchers last had to be raised to wideLanes. It is reset to zero after wideFor.
	widenedAt time.Time
	rangeConnPool
	tcpWindowEstimate
}

func (ws *Workers) linkTo(k laneKey) *link {
	ws.linksMu.Lock()
	defer ws.linksMu.Unlock()
	k = laneKey{broker: k.broker, level: k.level}
	if ws.links[k] == nil {
		ws.links[k] = &link{capacity: fewLanes}
	}
	return ws.links[k]
}

// SetAnyProtected sets whether zero_loss protects any topic, on any instance. If so, the other topics get only as many connections as the
// bandwidth can fill.
func (ws *Workers) SetAnyProtected(on bool) {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	if ws.anyProtected.Swap(on) != on {
		ws.route()
	}
}

// maxLanes returns the number of fetchers among which the partitions of one priority and broker are divided. mu is held.
func (ws *Workers) maxLanes(k laneKey) int {
	if !ws.far[k.broker] {
		return 1
	}
	l := ws.linkTo(k)
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.lanes(ws.yieldsBandwidth(k.level))
}

func (ws *Workers) yieldsBandwidth(level priority.Level) bool {
	return level != priority.Protected && ws.anyProtected.Load()
}

// lanes returns how many fetchers the link should have. yields says that bandwidth must be left to protected topics. mu is held.
func (l *link) lanes(yields bool) int {
	switch {
	case !l.widenedAt.IsZero() && (l.capacity >= wideLanes || !yields):
		return wideLanes
	case yields:
		return min(l.capacity, farLanes)
	}
	return farLanes
}

// changeLink calls change with the link's lock held. If the change alters the number of fetchers, changeLink has the partitions reassigned.
func (f *fetcher) changeLink(change func(*link)) {
	l := f.link
	yields := f.ws.yieldsBandwidth(f.level)
	l.mu.Lock()
	defer l.mu.Unlock()
	had := l.lanes(yields)
	change(l)
	if l.lanes(yields) != had {
		f.ws.routeSoon()
	}
}

// resize adjusts the link's capacity to perTrip, the bytes that one busy connection has received in each round trip. mu is held.
func (l *link) resize(perTrip int) {
	busy := l.behind + l.lent
	fit := busy * perTrip / laneBytes
	if perTrip >= laneBytes {
		l.capacity = min(max(l.capacity, fit, busy+1, minRangeConns), maxBusyConns)
	} else if perTrip < laneBytes/2 {
		l.capacity = max(min(l.capacity, fit), fewLanes)
	}
}

// widen is called for a response that a small TCP window has slowed down. It raises the number of fetchers to wideLanes if most fetchers
// have a backlog. mu is held.
func (l *link) widen(now time.Time) {
	if l.behind >= widenFrom && l.capacity >= wideLanes*3/4 && !l.backingOff(now) {
		l.widenedAt = now
	}
}

// expire gives up the extra fetchers and the pooled connections that have not been needed lately. mu is held.
func (l *link) expire(now time.Time) {
	if now.Sub(l.widenedAt) > wideFor {
		l.widenedAt = time.Time{}
	}
	l.closeIdle(now.Add(-idleFor))
}

// share returns how many connections each backlog may use. mu is held.
func (l *link) share(now time.Time) int { return l.maxConns(now) / max(l.behind+l.readers, 1) }

func perTrip(bytes int, took, rtt time.Duration) int {
	return int(float64(bytes) * rtt.Seconds() / max(took, rtt, 1).Seconds())
}
