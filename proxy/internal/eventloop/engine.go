package eventloop

import (
	"errors"
	"fmt"
	"log/slog"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	gerrors "github.com/panjf2000/gnet/v2/pkg/errors"
	"github.com/panjf2000/gnet/v2/pkg/netpoll"

	"github.com/lockstep-kafka/lockstep/internal/network"
)

// Engine is the set of event loops that serve the proxy's connections. Each loop has a poller: epoll on Linux, and the gnet library's
// kqueue poller elsewhere. Engine doesn't use the connections of gnet 2.9.7, for three reasons:
//
//   - gnet's connections can't pause reading, and they buffer unconsumed input without bound. The work-around (duplicate the fd, close it,
//     enrol the duplicate) costs a goroutine, two dups and several epoll calls, and a slow reader causes pauses all the time. In this
//     package, a pause is one epoll_ctl call.
//   - gnet's connections don't report that their output has drained, so only polling could end a pause. In this package, EPOLLOUT leads to
//     a call of the handler.
//   - gnet's Close drops the bytes left after EAGAIN, and gnet treats a half-close as a close. In this package, a connection flushes, shuts
//     down its writing side and then closes.
//
// As a result, bytes wait only in sockConn.out, where they are counted and can be bounded.
type Engine struct {
	loops []*Loop
	log   *slog.Logger
	wg    sync.WaitGroup
}

// ReadBufferBytes is the maximum size of one read from a socket. Every limit on buffered bytes can be exceeded by this much.
const ReadBufferBytes = 128 << 10

// Loop is an event loop: one goroutine that serves many connections, and runs their callbacks and timers one at a time. State that only
// these callbacks use needs no lock.
type Loop struct {
	idx    int
	log    *slog.Logger
	events eventSource
	poller *poller // same object as events, or nil on a simulated network
	conns  map[int]*sockConn

	// lastFakeFD is the number that was last given to an in-memory socket in place of a file descriptor. These numbers are negative, so
	// they can't collide with real descriptors.
	lastFakeFD int

	connClosed chan<- struct{} // signalled when a connection closes

	buf []byte // the read buffer, shared by all connections of the loop
	// plain is the read buffer for decrypted bytes. plain, stage and cipher are scratch space that all TLS connections of the loop share.
	plain    []byte
	stage    []byte     // small writes, collected into one TLS record
	cipher   []byte     // encrypted bytes, not yet written to the socket
	iov      [][]byte   // scratch space for sockConn.flush
	freeList [][]byte   // unused chunks for outQueues
	later    []func()   // functions to run after the current event
	timers   timerQueue // see timers.go
	wake     *time.Timer

	connCount atomic.Int64 // number of connections, used to choose a loop for a new connection
	buffered  atomic.Int64 // bytes waiting in outQueues and session buffers
	peak      atomic.Int64 // highest value that buffered has had

	mu     sync.Mutex // guards ended and closed
	ended  bool       // the last task is queued, so Post refuses further tasks
	closed bool       // the poller's fds are closed
}

// eventSource is where an event loop gets its work: socket events, and tasks that other goroutines have posted. It is the operating
// system's poller, or a plain task queue on a simulated network.
type eventSource interface {
	Trigger(task func() error) error
	Polling(event func(fd int, ev netpoll.IOEvent, flags netpoll.IOFlags) error) error
	Close() error
}

func (l *Loop) open(on network.Net) (err error) {
	if sim, ok := on.(network.Simulated); ok {
		l.events = &taskQueue{net: sim, woken: make(chan struct{}, 1)}
		return nil
	}
	l.poller, err = openPoller()
	l.events = l.poller
	return err
}

// New opens n loops without starting them. If n <= 0, it opens one loop for each usable CPU. Whenever a connection closes, its loop sends
// on connClosed, unless the send would block.
func New(on network.Net, n int, connClosed chan<- struct{}, log *slog.Logger) (*Engine, error) {
	if _, simulated := on.(network.Simulated); n <= 0 && simulated {
		// A fixed number makes a simulation the same on every machine. Two loops can race with each other even on one processor.
		n = 2
	} else if n <= 0 {
		n = runtime.GOMAXPROCS(0)
	}
	e := &Engine{log: log}
	for i := range n {
		l := NewLoop(log)
		if err := l.open(on); err != nil {
			e.Close()
			return nil, fmt.Errorf("open an event loop (raise the limit on open files?): %w", err)
		}
		l.idx = i
		l.connClosed = connClosed
		l.buf = make([]byte, ReadBufferBytes)
		l.closed = false
		e.loops = append(e.loops, l)
	}
	return e, nil
}

// NewLoop returns a loop without a poller, which a test can drive with RunLater.
// It accepts no connections, refuses Post and never runs a timer.
func NewLoop(log *slog.Logger) *Loop {
	l := &Loop{log: log, conns: make(map[int]*sockConn), closed: true}
	l.wake = time.AfterFunc(time.Hour, func() { l.Post(l.runTimers) })
	l.wake.Stop()
	return l
}

// Loops returns the engine's loops. The caller must not change the slice.
func (e *Engine) Loops() []*Loop { return e.loops }

// Start starts a goroutine for each loop. The loops run until Stop is called.
func (e *Engine) Start() {
	for _, l := range e.loops {
		e.wg.Go(l.run)
	}
}

// Stop closes all remaining connections, ends the loops, and waits until they have returned.
func (e *Engine) Stop() {
	for _, l := range e.loops {
		l.postLast(func() error {
			for _, c := range l.conns {
				c.Abort()
			}
			l.RunLater()
			return gerrors.ErrEngineShutdown
		})
	}
	e.wg.Wait()
	e.Close()
}

// Close closes the pollers. The engine must not be running. Stop calls Close too.
func (e *Engine) Close() {
	for _, l := range e.loops {
		l.mu.Lock()
		if !l.closed {
			l.closed = true
			l.wake.Stop()
			if err := l.events.Close(); err != nil {
				e.log.Warn("closing an event loop failed", "err", err)
			}
		}
		l.mu.Unlock()
	}
}

// Connections returns the number of open sockets.
func (e *Engine) Connections() (n int64) {
	for _, l := range e.loops {
		n += l.connCount.Load()
	}
	return n
}

// Buffered returns the number of bytes that all loops have buffered, and the sum of the loops' peaks.
func (e *Engine) Buffered() (now, peak int64) {
	for _, l := range e.loops {
		now += l.buffered.Load()
		peak += l.peak.Load()
	}
	return now, peak
}

func (l *Loop) run() {
	err := l.events.Polling(func(fd int, ev netpoll.IOEvent, flags netpoll.IOFlags) error {
		// An earlier event of this round may have closed the connection. The fd can't belong to another connection yet, because connections
		// are only registered between rounds.
		if c := l.conns[fd]; c != nil {
			c.onReady(netpoll.IsReadEvent(ev), netpoll.IsWriteEvent(ev), netpoll.IsErrorEvent(ev, flags))
			l.RunLater()
		}
		return nil
	})
	if err != nil && !errors.Is(err, gerrors.ErrEngineShutdown) {
		l.log.Error("event loop ended", "loop", l.idx, "err", err)
	}
}

// Post queues f to run on the loop. It returns false if the loop has ended and f will not run. Any goroutine may call
// it.
func (l *Loop) Post(f func()) bool {
	return l.trigger(func() error {
		f()
		l.RunLater()
		return nil
	})
}

func (l *Loop) trigger(f func() error) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.ended || l.closed {
		return false
	}
	return l.events.Trigger(f) == nil
}

// postLast queues the task that ends the loop. Tasks that were queued earlier still run, and later tasks are refused. So a goroutine that
// has just dialled a connection gets false from Post, and closes the socket itself.
func (l *Loop) postLast(f func() error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.ended && !l.closed {
		l.ended = true
		_ = l.events.Trigger(f) // fails only for a closed poller
	}
}

// Later runs f after the current event. It must be called on the loop.
func (l *Loop) Later(f func()) { l.later = append(l.later, f) }

// RunLater runs the functions that Later has queued. A running loop calls it after
// each event.
func (l *Loop) RunLater() {
	for i := 0; i < len(l.later); i++ { // the functions may append to l.later
		l.later[i]()
		l.later[i] = nil
	}
	l.later = l.later[:0]
}

// AddBuffered adds n, which may be negative, to the loop's count of buffered bytes. It must be called on the loop.
func (l *Loop) AddBuffered(n int) {
	if h := l.buffered.Add(int64(n)); h > l.peak.Load() {
		l.peak.Store(h)
	}
}

// Buffered returns the loop's count of buffered bytes. Any goroutine may call it.
func (l *Loop) Buffered() int64 { return l.buffered.Load() }

// Connections returns the number of open sockets. Any goroutine may call it.
func (l *Loop) Connections() int64 { return l.connCount.Load() }
