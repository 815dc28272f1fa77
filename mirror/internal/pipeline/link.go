package pipeline

import (
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/connlimit"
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
	// farLanes is the number of fetchers for a distant broker. With many fetchers, each response can be small. Small responses are written
	// to the destination sooner than one large response, and so free their memory sooner.
	farLanes = 16
	// wideLanes is the raised number of fetchers for a distant broker. It applies while at least widenFrom fetchers have a backlog and are
	// limited by a small TCP window, and for wideFor afterwards.
	wideLanes = 32
	widenFrom = farLanes * 3 / 4
	wideFor   = time.Minute
	// maxBusyConns bounds the connections that carry a backlog at once, counting the connections of both fetchers and rangeReaders.
	maxBusyConns = 48
	// laneBytes is a throughput, in bytes per round trip, that even the smallest TCP window allows. If a connection gets less than half of
	// that, the network's bandwidth must be the limit, and not the window.
	laneBytes = 32 << 10
)

// link holds what the fetchers of one source broker share. It estimates how many parallel connections are useful before the network's
// bandwidth becomes the limit. It also pools the connections for fetching one partition in parallel. Each priority of partitions, such as
// those that zero_loss protects, has its own link. Its lock is taken after all other locks.
type link struct {
	mu       sync.Mutex
	capacity int // how many busy connections the bandwidth can fill
	behind   int // the number of fetchers with a backlog
	readers  int // the number of partitions that are each being fetched over several connections
	// widenedAt is when the broker last needed extra fetchers, because a small TCP window slowed down most of its fetchers. It is zero
	// while the broker has no extra fetchers.
	widenedAt time.Time
	limit     connlimit.Watch // has a lock of its own
	traffic   traffic
	connBound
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

// SetAnyProtected sets whether zero_loss protects any topic, on any instance. If so, the other topics get no more connections than raise
// their throughput. Further connections would only take bandwidth from the protected topics.
func (ws *Workers) SetAnyProtected(on bool) {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	if ws.anyProtected.Swap(on) != on {
		ws.route()
	}
}

// maxLanes returns among how many fetchers a source broker's partitions are divided. k names the broker, and the partitions' priority under
// zero_loss. mu is held.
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

// lanes returns how many fetchers should read from the broker. If yields is true, the fetchers must leave bandwidth to the topics that
// zero_loss protects. mu is held.
func (l *link) lanes(yields bool) int {
	if l.boundsLanes {
		return min(l.usefulLanes(yields), l.bound)
	}
	return l.usefulLanes(yields)
}

func (l *link) usefulLanes(yields bool) int {
	switch {
	case l.traffic.heavyAt.IsZero():
		return 1
	case !l.widenedAt.IsZero() && (l.capacity >= wideLanes || !yields):
		return wideLanes
	case yields:
		return min(l.capacity, farLanes)
	}
	return farLanes
}

// changeLink calls change under the lock of f.link, the state that the broker's fetchers share. If the broker then needs a different number
// of fetchers, changeLink requests a new assignment of partitions to fetchers.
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

// resize updates l.capacity, the number of connections to the broker that are useful. perTrip is how many bytes one busy connection has
// received in each round trip. A high value raises the capacity, and a low value lowers it. mu is held.
func (l *link) resize(perTrip int) {
	busy := l.inUse()
	fit := busy * perTrip / laneBytes
	if perTrip >= laneBytes {
		l.capacity = min(max(l.capacity, fit, busy+1, minRangeConns), maxBusyConns)
	} else if perTrip < laneBytes/2 {
		l.capacity = max(min(l.capacity, fit), fewLanes)
	}
}

// widen is called for a response that a small TCP window has slowed down. If most of the broker's fetchers have a backlog, widen gives the
// broker extra fetchers, and so more connections. mu is held.
func (l *link) widen(now time.Time) {
	if l.behind >= widenFrom && l.capacity >= wideLanes*3/4 && l.backedOffAt.IsZero() {
		l.widenedAt = now
	}
}

// expire gives up the extra fetchers and the pooled connections that have not been needed lately. It also loosens the limit of a
// back-off. mu is held.
func (l *link) expire(now time.Time) {
	if now.Sub(l.widenedAt) > wideFor {
		l.widenedAt = time.Time{}
	}
	if l.behind+l.readers > 0 {
		l.traffic.heavyAt = now
	} else if now.Sub(l.traffic.heavyAt) > wideFor {
		l.traffic.heavyAt = time.Time{}
	}
	l.regrow(now)
	l.closeIdle(now.Add(-idleFor))
}

// share returns how many connections to the broker one lagging partition may use. The connections are divided evenly among the lagging
// fetchers and the partitions that are already fetched in parallel. mu is held.
func (l *link) share() int { return l.maxConns() / max(l.behind+l.readers, 1) }

func perTrip(bytes int, took, rtt time.Duration) int {
	return int(float64(bytes) * rtt.Seconds() / max(took, rtt, 1).Seconds())
}
