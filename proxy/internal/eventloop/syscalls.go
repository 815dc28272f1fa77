package eventloop

import (
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn/rawio"
)

// This file has the system calls of a sockConn, each beside its counterpart for an in-memory socket. An in-memory socket is one end of a
// pipe, or a connection of a simulated network.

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

// sysReset makes the next close reset the connection.
func (c *sockConn) sysReset() {
	if c.mem != nil {
		c.mem.Reset()
		return
	}
	// if this fails, the socket is closed without a reset
	_ = unix.SetsockoptLinger(c.fd, unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1})
}

func (c *sockConn) sysHungUp() bool {
	if c.mem != nil {
		return c.mem.Poll().HungUp
	}
	return peerClosed(c.fd)
}

func (c *sockConn) sysSinceLastByte() time.Duration {
	if c.mem != nil {
		return time.Since(c.mem.LastReceived())
	}
	return sinceLastByte(c.fd)
}

func (c *sockConn) sysRetransmits() bool {
	if c.mem != nil {
		return c.mem.Retransmits()
	}
	return retransmits(c.fd)
}

// sysWatch registers the socket for the events that the connection now waits for.
func (c *sockConn) sysWatch() error {
	if c.mem != nil {
		c.pollSoon()
		return nil
	}
	return c.updatePoller()
}

// pollSoon queues a poll of an in-memory socket on the loop. Any goroutine may call it.
func (c *sockConn) pollSoon() {
	if c.pollQueued.CompareAndSwap(false, true) {
		c.l.Post(c.poll)
	}
}

// poll checks an in-memory socket for events and handles them, as the poller does for a real socket.
func (c *sockConn) poll() {
	c.pollQueued.Store(false)
	if c.closed {
		return
	}
	if read, write, failed := c.ready(); read || write || failed {
		c.onReady(read, write, failed)
	}
	if read, write, _ := c.ready(); (read || write) && !c.closed { // read and write events are level-triggered, so poll again
		c.pollSoon()
	}
}

// ready returns the pending events of an in-memory socket, limited to the events that the connection waits for.
func (c *sockConn) ready() (read, write, failed bool) {
	ev := c.mem.Poll()
	return ev.Read && c.wantRead(), ev.Write && c.out.n > 0, ev.Failed
}
