package proxy

import (
	"log/slog"
	"sync"
	"sync/atomic"

	"github.com/lockstep-kafka/lockstep/internal/network"
	"github.com/lockstep-kafka/lockstep/proxy/internal/eventloop"
)

// loopPool is the set of event loops on which the proxy serves its connections. It adds the proxy's own state to the loops of package
// eventloop.
type loopPool struct {
	*eventloop.Engine
	loops      []*loop
	connClosed chan struct{} // wakes drain when a connection has closed
	nextStart  atomic.Uint32
}

// loop is one of the proxy's event loops, together with the client connections that it serves. A client's socket, its broker's socket and
// their timers and parsers are all used on one loop, so they need no lock.
type loop struct {
	*eventloop.Loop
	sessions map[*session]struct{}
	watches  map[*writeWatch]struct{}
	orphans  map[eventloop.Conn]*Front // broker connections whose client has gone, and on which the broker may still handle writes
	produced [2]producedCounts         // counts of the records that clients have produced, indexed by [epoch.Side]
	frames   [][]byte                  // free frame buffers
	large    sync.Pool                 // free frame buffers above maxKeptFrameCap, as *[]byte
	// grantedBytes counts the buffered bytes of large frames. Their memory was reserved in advance (memory_budget.go).
	grantedBytes atomic.Int64

	holding       map[*session]struct{} // the sessions that have responses held for zero loss
	recheckPosted atomic.Bool           // a recheck of the held responses has been posted to the loop
}

func newLoopPool(on network.Net, n int, log *slog.Logger) (*loopPool, error) {
	connClosed := make(chan struct{}, 1)
	events, err := eventloop.New(on, n, connClosed, log)
	if err != nil {
		return nil, err
	}
	e := &loopPool{Engine: events, connClosed: connClosed}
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
		produced: [2]producedCounts{newProducedCounts(), newProducedCounts()},
	}
}

// next returns the loop with the fewest connections. Loops with equal counts take turns, because a burst of new connections is not counted
// yet.
func (e *loopPool) next() *loop {
	n := len(e.loops)
	first := int(e.nextStart.Add(1)) % n
	best := e.loops[first]
	for i := 1; i < n; i++ {
		if l := e.loops[(first+i)%n]; l.Connections() < best.Connections() {
			best = l
		}
	}
	return best
}

// streamedBytes returns the number of buffered bytes, without the frames for which the memory budget has granted room.
func (e *loopPool) streamedBytes() (n int64) {
	for _, l := range e.loops {
		n += l.Buffered() - l.grantedBytes.Load()
	}
	return n
}

// onLoops runs count on every event loop and adds up the results. The wait is short, because loops never block.
func (p *Proxy) onLoops(count func(*loop) int) (sum int, err error) {
	if !p.running.Load() {
		return 0, nil
	}
	loops := p.pool.loops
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
