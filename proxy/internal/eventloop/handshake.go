package eventloop

import (
	"context"
	"crypto/tls"
	"net"
	"runtime"
	"time"
)

// Handshakes lets only as many TLS handshakes compute at once as there are cores. Go's scheduler knows no priorities, so a loop
// would otherwise wait behind thousands of them after a switch. One that waits for its peer holds no place.
type Handshakes chan struct{}

// NewHandshakes returns one for a whole proxy.
func NewHandshakes() Handshakes { return make(Handshakes, runtime.GOMAXPROCS(0)) }

// Run makes the handshake of a connection over pipe.
func (h Handshakes) Run(ctx context.Context, tc *tls.Conn, pipe *TLSPipe) error {
	c := &pacedConn{conn: pipe.Conn, ctx: ctx, places: h}
	pipe.peer = c
	defer func() {
		c.leave()
		pipe.peer = pipe.Conn
	}()
	if err := c.enter(); err != nil {
		return err
	}
	return tc.HandshakeContext(ctx)
}

// longestStep is when a handshake loses its place, because a callback of its tls.Config may block.
const longestStep = 50 * time.Millisecond

// pacedConn gives its place up during each read and write.
type pacedConn struct {
	conn   net.Conn
	ctx    context.Context
	places Handshakes
	lease  *time.Timer // it runs while the connection has a place
}

func (c *pacedConn) enter() error {
	select {
	case c.places <- struct{}{}:
		c.lease = time.AfterFunc(longestStep, func() { <-c.places })
		return nil
	case <-c.ctx.Done():
		return c.ctx.Err()
	}
}

func (c *pacedConn) leave() {
	if c.lease != nil && c.lease.Stop() {
		<-c.places
	}
}

func (c *pacedConn) Read(b []byte) (int, error) {
	c.leave()
	n, err := c.conn.Read(b)
	if err == nil {
		err = c.enter()
	}
	return n, err
}

// Write takes no new place, because the costly steps all follow a read.
func (c *pacedConn) Write(b []byte) (int, error) {
	c.leave()
	return c.conn.Write(b)
}
