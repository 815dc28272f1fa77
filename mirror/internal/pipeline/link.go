package pipeline

import (
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/zeroloss/priority"
)

// A connection carries one TCP window in each round trip, and a stock broker keeps that window small. Further connections help
// until the link's bandwidth is used up. From then on they only take that bandwidth from others, such as protected partitions.
// So a backlog gets as many connections as its answers show the link to have room for.

const (
	// fewLanes keeps a link busy while one connection waits for its next answer. Beside protected topics, the others begin with these.
	fewLanes = 2
	// farLanes are the fetchers of a distant broker. Several small answers are written and freed sooner than one large one.
	farLanes = 16
	// wideLanes take their place while widenFrom of them have a backlog behind a small window, and for wideFor afterwards.
	wideLanes = 32
	widenFrom = farLanes * 3 / 4
	wideFor   = time.Minute
	// mostBusy bounds the connections that carry a backlog at once, those of fetchers and of ranges together.
	mostBusy = 48
	// laneBytes is less than any socket's buffers let through in a round trip. Below half of it, the link is surely the limit.
	laneBytes = 32 << 10
)

// link is the way to one source broker, as the partitions of one priority use it. Its lock comes after all others.
type link struct {
	mu      sync.Mutex
	room    int       // for so many busy connections
	behind  int       // the fetchers with a backlog
	readers int       // the partitions that are read in ranges
	needed  time.Time // when farLanes were last too few; zero after wideFor
	lending
	evidence
}

func (ws *Workers) linkTo(k laneKey) *link {
	ws.linksMu.Lock()
	defer ws.linksMu.Unlock()
	k = laneKey{broker: k.broker, level: k.level}
	if ws.links[k] == nil {
		ws.links[k] = &link{room: fewLanes}
	}
	return ws.links[k]
}

// Yield says whether any topic is protected, on whichever instance.
func (ws *Workers) Yield(on bool) {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	if ws.yields.Swap(on) != on {
		ws.route()
	}
}

// mostLanes returns among how many fetchers the partitions of one priority and broker are shared out. mu is held.
func (ws *Workers) mostLanes(k laneKey) int {
	if !ws.far[k.broker] {
		return 1
	}
	l := ws.linkTo(k)
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.lanes(ws.givesWay(k.level))
}

func (ws *Workers) givesWay(level priority.Level) bool {
	return level != priority.Protected && ws.yields.Load()
}

// lanes needs mu.
func (l *link) lanes(givesWay bool) int {
	switch {
	case !l.needed.IsZero() && (l.room >= wideLanes || !givesWay):
		return wideLanes
	case givesWay:
		return min(l.room, farLanes)
	}
	return farLanes
}

// changeLink calls change with the link's lock held, and has the partitions shared out again if that is due.
func (f *fetcher) changeLink(change func(*link)) {
	l := f.link
	givesWay := f.ws.givesWay(f.level)
	l.mu.Lock()
	defer l.mu.Unlock()
	had := l.lanes(givesWay)
	change(l)
	if l.lanes(givesWay) != had {
		f.ws.routeSoon()
	}
}

// resize takes the bytes that one busy connection has got in each round trip. mu is held.
func (l *link) resize(perTrip int) {
	busy := l.behind + l.lent
	fit := busy * perTrip / laneBytes
	if perTrip >= laneBytes {
		l.room = min(max(l.room, fit, busy+1, leastShare), mostBusy)
	} else if perTrip < laneBytes/2 {
		l.room = max(min(l.room, fit), fewLanes)
	}
}

// widen is called for an answer that a small window has slowed down. mu is held.
func (l *link) widen(now time.Time) {
	if l.behind >= widenFrom && l.room >= wideLanes*3/4 && !l.wary(now) {
		l.needed = now
	}
}

// age gives up the lanes and connections that nobody has needed lately. mu is held.
func (l *link) age(now time.Time) {
	if now.Sub(l.needed) > wideFor {
		l.needed = time.Time{}
	}
	l.closeIdle(now.Add(-idleFor))
}

// share returns how many connections each backlog may use. mu is held.
func (l *link) share(now time.Time) int { return l.most(now) / max(l.behind+l.readers, 1) }

func perTrip(bytes int, took, rtt time.Duration) int {
	return int(float64(bytes) * rtt.Seconds() / max(took, rtt, 1).Seconds())
}
