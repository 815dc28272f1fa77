package proxy

import (
	"log/slog"
	"sync"
	"sync/atomic"

	"github.com/lockstep-kafka/lockstep/internal/network"
	"github.com/lockstep-kafka/lockstep/proxy/internal/eventloop"
)

// engine adds the proxy's own state to the event loops.
type engine struct {
	*eventloop.Engine
	loops []*loop
	gone  chan struct{} // wakes drain when a connection has closed
	turn  atomic.Uint32
}

// loop is an event loop with its sessions. Both sockets, the timers and the parsers
// of a session live on one loop, so they need no lock.
type loop struct {
	*eventloop.Loop
	sessions map[*session]struct{}
	watches  map[*writeWatch]struct{}
	orphans  map[eventloop.Conn]*Front // broker connections that have writes under way and no client
	passed   [2]passedCounts           // by side
	frames   [][]byte                  // free frame buffers
	large    sync.Pool                 // free frame buffers above frameKeep, as *[]byte
	whole    atomic.Int64              // the part of Held that is in frames with a grant from the budget

	holding  map[*session]struct{} // those that have held answers
	rechecks atomic.Bool           // a look at them is posted
}

func newEngine(on network.Net, n int, log *slog.Logger) (*engine, error) {
	gone := make(chan struct{}, 1)
	events, err := eventloop.New(on, n, gone, log)
	if err != nil {
		return nil, err
	}
	e := &engine{Engine: events, gone: gone}
	for _, l := range events.Loops() {
		e.loops = append(e.loops, newLoop(l))
	}
	return e, nil
}

func newLoop(l *eventloop.Loop) *loop {
	return &loop{
		Loop:     l,
		sessions: map[*session]struct{}{},
		watches:  map[*writeWatch]struct{}{},
		orphans:  map[eventloop.Conn]*Front{},
		holding:  map[*session]struct{}{},
		passed:   [2]passedCounts{newPassedCounts(), newPassedCounts()},
	}
}

// next returns the loop with the fewest connections. Equal loops take turns,
// because a burst of new connections is not counted yet.
func (e *engine) next() *loop {
	n := len(e.loops)
	first := int(e.turn.Add(1)) % n
	best := e.loops[first]
	for i := 1; i < n; i++ {
		if l := e.loops[(first+i)%n]; l.Connections() < best.Connections() {
			best = l
		}
	}
	return best
}

// passing returns the number of buffered bytes outside frames that have a grant.
func (e *engine) passing() (n int64) {
	for _, l := range e.loops {
		n += l.Held() - l.whole.Load()
	}
	return n
}

// onLoops runs count on every event loop and adds up the results. The wait is short, because loops never block.
func (p *Proxy) onLoops(count func(*loop) int) (sum int, err error) {
	if !p.running.Load() {
		return 0, nil
	}
	loops := p.engine.loops
	counts := make(chan int, len(loops))
	for _, l := range loops {
		if !l.Post(func() { counts <- count(l) }) {
			return 0, errEnded
		}
	}
	for range loops {
		select {
		case n := <-counts:
			sum += n
		case <-p.ctx.Done():
			return 0, errEnded
		}
	}
	return sum, nil
}
