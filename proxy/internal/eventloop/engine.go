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

// Engine is a set of event loops, each with a poller: epoll on Linux and gnet's kqueue elsewhere. It does not use the
// connections of gnet 2.9.7, for three reasons:
//
//   - They can't pause reading, and they buffer unconsumed input without bound. The work-around (duplicate the fd,
//     close it, enrol the duplicate) costs a goroutine, two dups and several epoll calls, and a slow reader causes
//     pauses all the time. Here a pause is one epoll_ctl call.
//   - They don't report that their output has drained, so only polling could end a pause. Here the handler hears of
//     EPOLLOUT.
//   - Their Close drops the bytes left after EAGAIN, and they treat a half-close as a close. Here a connection flushes,
//     shuts down its writing side and then closes.
//
// So bytes wait only in sockConn.out, where they are counted and can be bounded.
type Engine struct {
	loops []*Loop
	log   *slog.Logger
	wg    sync.WaitGroup
}

// ReadBufferBytes is the most that one read takes. Every bound on buffered bytes can be exceeded by this much.
const ReadBufferBytes = 128 << 10

// Loop is one event loop. State that only its callbacks use needs no lock.
type Loop struct {
	idx    int
	log    *slog.Logger
	events events
	poller *poller // the same, or nil on a simulated network
	conns  map[int]*sockConn

	inMemory int // the last number that a socket in memory has got in place of an fd; it is negative, as no fd is

	gone chan<- struct{} // signalled when a connection closes

	buf    []byte     // the read buffer, shared by all connections of the loop
	plain  []byte     // the same, decrypted; the next two are scratch of tlsConn, too
	stage  []byte     // small pieces put together for a TLS record
	cipher []byte     // encrypted, not yet given to the socket
	iov    [][]byte   // scratch of flush
	chunks [][]byte   // free list of outQueue chunks
	later  []func()   // run when the current event is done
	timers timerQueue // see timers.go
	wake   *time.Timer

	load atomic.Int64 // connections, for placing new ones
	held atomic.Int64 // bytes waiting in outQueues and session buffers
	peak atomic.Int64 // highest held ever

	mu     sync.Mutex // guards ended and closed
	ended  bool       // the last task is queued, so Post refuses more
	closed bool       // the poller's fds are gone
}

// events hands a loop its work.
type events interface {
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

// New opens n loops, or one per usable CPU if n <= 0, without starting them. Whenever a connection closes, its loop
// sends on gone unless that would block.
func New(on network.Net, n int, gone chan<- struct{}, log *slog.Logger) (*Engine, error) {
	if _, simulated := on.(network.Simulated); n <= 0 && simulated {
		n = 2 // so a simulation is the same on every machine, and its loops can race on one processor too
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
		l.gone = gone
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

// Start runs the loops until Stop.
func (e *Engine) Start() {
	for _, l := range e.loops {
		e.wg.Go(l.run)
	}
}

// Stop closes every connection that is left, ends the loops and waits for them.
func (e *Engine) Stop() {
	for _, l := range e.loops {
		l.last(func() error {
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

// Close closes the pollers of an engine that does not run. Stop calls it too.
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
		n += l.load.Load()
	}
	return n
}

// Held returns the buffered bytes of all loops, and the sum of their peaks.
func (e *Engine) Held() (now, peak int64) {
	for _, l := range e.loops {
		now += l.held.Load()
		peak += l.peak.Load()
	}
	return now, peak
}

func (l *Loop) run() {
	err := l.events.Polling(func(fd int, ev netpoll.IOEvent, flags netpoll.IOFlags) error {
		// An earlier event of this round may have closed the connection. Its fd can't belong to another one yet,
		// because connections are registered between rounds.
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

// last queues the task that ends the loop. Earlier tasks still run. Later ones are refused, so that a dial that ends
// just now knows to close its socket.
func (l *Loop) last(f func() error) {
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
	for i := 0; i < len(l.later); i++ { // may grow while it runs
		l.later[i]()
		l.later[i] = nil
	}
	l.later = l.later[:0]
}

// Hold adds n, which may be negative, to the count of buffered bytes. It must be called on the loop.
func (l *Loop) Hold(n int) {
	if h := l.held.Add(int64(n)); h > l.peak.Load() {
		l.peak.Store(h)
	}
}

// Held returns the number of bytes that Hold has counted. Any goroutine may call it.
func (l *Loop) Held() int64 { return l.held.Load() }

// Connections returns the number of open sockets. Any goroutine may call it.
func (l *Loop) Connections() int64 { return l.load.Load() }
