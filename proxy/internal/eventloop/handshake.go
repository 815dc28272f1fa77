package eventloop

import (
	"context"
	"crypto/tls"
	"net"
	"runtime"
	"time"
)

// HandshakeLimiter is a semaphore that lets only as many TLS handshakes compute at once as there are cores. Go's scheduler has no
// priorities, so after a switch an event loop would otherwise wait behind thousands of handshakes. A handshake releases its slot while it
// waits for its peer.
type HandshakeLimiter chan struct{}

// NewHandshakeLimiter returns a limiter, which all connections of a proxy should share.
func NewHandshakeLimiter() HandshakeLimiter { return make(HandshakeLimiter, runtime.GOMAXPROCS(0)) }

// Run performs the TLS handshake of tc, which must use pipe as its connection. The handshake must get one of the limiter's slots before it
// uses the CPU. It gives the slot up while it waits for the network.
func (h HandshakeLimiter) Run(ctx context.Context, tc *tls.Conn, pipe *TLSPipe) error {
	c := &pacedConn{conn: pipe.Conn, ctx: ctx, slots: h}
	pipe.peer = c
	defer func() {
		c.release()
		pipe.peer = pipe.Conn
	}()
	if err := c.acquire(); err != nil {
		return err
	}
	return tc.HandshakeContext(ctx)
}

// maxSlotTime is how long a handshake may keep its slot in the [HandshakeLimiter] without reading or writing. The limit is needed because a
// callback of the tls.Config may block.
const maxSlotTime = 50 * time.Millisecond

// pacedConn wraps a connection during its TLS handshake, when a [HandshakeLimiter] limits how many handshakes compute at once. It releases
// the handshake's slot during each read and write, so that waiting for the network doesn't delay other handshakes.
type pacedConn struct {
	conn  net.Conn
	ctx   context.Context
	slots HandshakeLimiter
	lease *time.Timer // frees the slot after maxSlotTime; runs while the connection has a slot
}

func (c *pacedConn) acquire() error {
	select {
	case c.slots <- struct{}{}:
		c.lease = time.AfterFunc(maxSlotTime, func() { <-c.slots })
		return nil
	case <-c.ctx.Done():
		return c.ctx.Err()
	}
}

func (c *pacedConn) release() {
	if c.lease != nil && c.lease.Stop() {
		<-c.slots
	}
}

func (c *pacedConn) Read(b []byte) (int, error) {
	c.release()
	n, err := c.conn.Read(b)
	if err == nil {
		err = c.acquire()
	}
	return n, err
}

// Write first releases the handshake's slot in the [HandshakeLimiter], so that another handshake can use the CPU. Unlike Read, it acquires
// no new slot afterwards, because all costly steps of a handshake follow a read.
func (c *pacedConn) Write(b []byte) (int, error) {
	c.release()
	return c.conn.Write(b)
}
