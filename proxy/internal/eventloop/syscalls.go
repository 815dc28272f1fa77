package eventloop

import (
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn/rawio"
)

// These are the system calls of a sockConn, each beside its counterpart for a socket in memory. That is the end of a pipe,
// or a connection of a simulated network.

func (c *sockConn) sysRead(b []byte) (int, error) {
	if c.mem != nil {
		return c.mem.TryRead(b)
	}
	return rawio.Read(c.fd, b)
}

func (c *sockConn) sysWrite(b []byte) (int, error) {
	if c.mem != nil {
		return c.mem.TryWrite(b)
	}
	return rawio.Write(c.fd, b)
}

func (c *sockConn) sysWritev(bufs [][]byte) (int, error) {
	if c.mem != nil {
		return c.mem.TryWrite(bufs...)
	}
	return rawio.Writev(c.fd, bufs)
}

func (c *sockConn) sysShutdown() error {
	if c.mem != nil {
		return c.mem.CloseWrite()
	}
	return unix.Shutdown(c.fd, unix.SHUT_WR)
}

func (c *sockConn) sysClose() error {
	if c.mem != nil {
		return c.mem.Close()
	}
	return unix.Close(c.fd)
}

// sysReset makes the close that follows a reset.
func (c *sockConn) sysReset() {
	if c.mem != nil {
		c.mem.Reset()
		return
	}
	_ = unix.SetsockoptLinger(c.fd, unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1}) // if it fails, the close is an ordinary one
}

func (c *sockConn) sysHungUp() bool {
	if c.mem != nil {
		return c.mem.Poll().HungUp
	}
	return peerClosed(c.fd)
}

func (c *sockConn) sysSilence() time.Duration {
	if c.mem != nil {
		return time.Since(c.mem.LastReceived())
	}
	return silence(c.fd)
}

func (c *sockConn) sysRetransmits() bool {
	if c.mem != nil {
		return c.mem.Retransmits()
	}
	return retransmits(c.fd)
}

// sysWatch tells the poller what the connection waits for now.
func (c *sockConn) sysWatch() error {
	if c.mem != nil {
		c.pollSoon()
		return nil
	}
	return c.update()
}

// pollSoon has the loop look at a socket in memory. Any goroutine may call it.
func (c *sockConn) pollSoon() {
	if c.polling.CompareAndSwap(false, true) {
		c.l.Post(c.poll)
	}
}

// poll does for a socket in memory what the poller does for a real one.
func (c *sockConn) poll() {
	c.polling.Store(false)
	if c.closed {
		return
	}
	if read, write, failed := c.ready(); read || write || failed {
		c.onReady(read, write, failed)
	}
	if read, write, _ := c.ready(); (read || write) && !c.closed { // these events are level-triggered
		c.pollSoon()
	}
}

// ready returns the events of a socket in memory that the connection waits for.
func (c *sockConn) ready() (read, write, failed bool) {
	ev := c.mem.Poll()
	return ev.Read && c.wantRead(), ev.Write && c.out.n > 0, ev.Failed
}
