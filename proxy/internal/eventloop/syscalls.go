package eventloop

import (
	"slices"
	"sync"
	"time"

	"github.com/panjf2000/gnet/v2/pkg/netpoll"
	"golang.org/x/sys/unix"

	"github.com/lockstep-kafka/lockstep/internal/kconn/rawio"
	"github.com/lockstep-kafka/lockstep/internal/network"
)

// These are the system calls of a sockConn, each beside its counterpart on a simulated network.

func (c *sockConn) sysRead(b []byte) (int, error) {
	if c.sim != nil {
		return c.sim.TryRead(b)
	}
	return rawio.Read(c.fd, b)
}

func (c *sockConn) sysWrite(b []byte) (int, error) {
	if c.sim != nil {
		return c.sim.TryWrite(b)
	}
	return rawio.Write(c.fd, b)
}

func (c *sockConn) sysWritev(bufs [][]byte) (int, error) {
	if c.sim != nil {
		return c.sim.TryWrite(slices.Concat(bufs...))
	}
	return rawio.Writev(c.fd, bufs)
}

func (c *sockConn) sysShutdown() error {
	if c.sim != nil {
		return c.sim.CloseWrite()
	}
	return unix.Shutdown(c.fd, unix.SHUT_WR)
}

func (c *sockConn) sysClose() error {
	if c.sim != nil {
		return c.sim.Close()
	}
	return unix.Close(c.fd)
}

// sysReset makes the close that follows a reset.
func (c *sockConn) sysReset() {
	if c.sim != nil {
		c.sim.Reset()
		return
	}
	_ = unix.SetsockoptLinger(c.fd, unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1}) // if it fails, the close is an ordinary one
}

func (c *sockConn) sysHungUp() bool {
	if c.sim != nil {
		return c.sim.Poll().HungUp
	}
	return peerClosed(c.fd)
}

func (c *sockConn) sysSilence() time.Duration {
	if c.sim != nil {
		return time.Since(c.sim.LastReceived())
	}
	return silence(c.fd)
}

func (c *sockConn) sysRetransmits() bool {
	if c.sim != nil {
		return c.sim.Retransmits()
	}
	return retransmits(c.fd)
}

// sysWatch tells the poller what the connection waits for now.
func (c *sockConn) sysWatch() error {
	if c.sim != nil {
		c.pollSoon()
		return nil
	}
	return c.update()
}

// pollSoon has the loop look at a simulated socket. Any goroutine may call it.
func (c *sockConn) pollSoon() {
	if c.polling.CompareAndSwap(false, true) {
		c.l.Post(c.poll)
	}
}

// poll does for a simulated socket what the poller does for a real one.
func (c *sockConn) poll() {
	c.polling.Store(false)
	if c.closed {
		return
	}
	ev := c.sim.Poll()
	read, write := ev.Read && c.wantRead(), ev.Write && c.out.n > 0
	if read || write {
		defer c.pollSoon() // the event is level-triggered
	}
	if read || write || ev.Failed {
		c.onReady(read, write, ev.Failed)
	}
}

// taskQueue takes the place of a poller on a simulated network, whose sockets post their events as tasks.
type taskQueue struct {
	net   network.Simulated
	woken chan struct{}

	mu    sync.Mutex
	tasks []func() error
}

func (q *taskQueue) Close() error { return nil }

func (q *taskQueue) Trigger(task func() error) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.tasks = append(q.tasks, task); len(q.tasks) == 1 {
		q.woken <- struct{}{} // it has room, because Polling takes the wake-up before the tasks
	}
	return nil
}

func (q *taskQueue) Polling(func(int, netpoll.IOEvent, netpoll.IOFlags) error) error {
	for {
		<-q.woken
		q.net.AwaitCPU()
		q.mu.Lock()
		tasks := q.tasks
		q.tasks = nil
		q.mu.Unlock()
		for _, task := range tasks {
			if err := task(); err != nil {
				return err
			}
		}
	}
}
