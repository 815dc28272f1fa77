package eventloop

import (
	"crypto/tls"
	"errors"
	"io"
	"net"
	"time"
)

// tlsConn is a Conn over TLS. The caller does the slow handshake on a goroutine. Afterwards crypto/tls runs on the
// loop, with no goroutine or extra buffer per connection.
//
// crypto/tls expects a blocking connection, but TLSPipe never blocks on the loop. Its Write fills a scratch buffer, and
// its Read fails with errNoData when it has nothing. That is a temporary net.Error, like a passed deadline, and
// crypto/tls resumes after it. TestTLSByteByByte checks that this stays so.
type tlsConn struct {
	sock *sockConn
	tls  *tls.Conn
	pipe *TLSPipe
	h    Handler // nil: finishing, or closed
	eof  bool    // no more data comes
}

// TLSPipe is the connection that crypto/tls reads and writes.
type TLSPipe struct {
	net.Conn               // while the handshake runs
	peer     io.ReadWriter // the way to Conn, which Handshakes may pace
	in       []byte        // received and not yet taken
	l        *Loop         // nil: the handshake runs
	Refused  error         // a handshake callback may note here why it refused the peer
}

// NewTLSPipe wraps c for tls.Client or tls.Server. Reads first return early, the
// bytes that the caller has already taken from c.
func NewTLSPipe(c net.Conn, early []byte) *TLSPipe { return &TLSPipe{Conn: c, peer: c, in: early} }

func (p *TLSPipe) Read(b []byte) (int, error) {
	switch {
	case len(p.in) > 0:
		n := copy(b, p.in)
		p.in = p.in[n:]
		return n, nil
	case p.l == nil:
		return p.peer.Read(b)
	}
	return 0, errNoData
}

func (p *TLSPipe) Write(b []byte) (int, error) {
	if p.l == nil {
		return p.peer.Write(b)
	}
	p.l.cipher = append(p.l.cipher, b...)
	return len(b), nil
}

// SetWriteDeadline is called by crypto/tls for its close_notify.
func (p *TLSPipe) SetWriteDeadline(t time.Time) error {
	if p.l == nil {
		return p.Conn.SetWriteDeadline(t)
	}
	return nil
}

// noDataError is the error of a Read that would have to wait.
type noDataError struct{}

func (noDataError) Error() string   { return "no more data yet" }
func (noDataError) Timeout() bool   { return true }
func (noDataError) Temporary() bool { return true }

var errNoData net.Error = noDataError{}

// tlsBatch is how much is encrypted before it is handed to the socket;
// tlsRecord is the most that a TLS record holds.
const (
	tlsRecord = 16 << 10
	tlsBatch  = 4 * tlsRecord
)

// AdoptTLS takes over a connection whose handshake is done; its socket is
// pipe.Conn's. Any goroutine may call it.
func AdoptTLS(tc *tls.Conn, pipe *TLSPipe, name string) (NetConn, error) {
	sock, err := adopt(pipe.Conn, name)
	if err != nil {
		return nil, err
	}
	return &tlsConn{sock: sock, tls: tc, pipe: pipe}, nil
}

func (c *tlsConn) Attach(l *Loop, h Handler, in, sent Counter) error {
	c.h = h
	c.pipe.l = l
	if l.plain == nil {
		l.plain = make([]byte, ReadBufferBytes+2*tlsRecord)
		l.stage = make([]byte, 0, tlsRecord)
	}
	if err := c.sock.Attach(l, c, in, sent); err != nil {
		return err
	}
	l.Later(c.pump) // the handshake may have read more than it needed
	return nil
}

func (c *tlsConn) Discard()        { c.sock.Discard() }
func (c *tlsConn) Remote() string  { return c.sock.Remote() }
func (c *tlsConn) Buffered() int   { return c.sock.Buffered() }
func (c *tlsConn) Progress() int64 { return c.sock.Progress() }
func (c *tlsConn) HungUp() bool    { return c.sock.HungUp() }

// SetReading pauses the socket. Bytes that were already read are still delivered.
func (c *tlsConn) SetReading(on bool) { c.sock.SetReading(on) }

func (c *tlsConn) OnData(_ Conn, b []byte) {
	c.pipe.in = b
	c.pump()
	c.pipe.in = nil // b is the loop's
}

// pump decrypts what there is, and delivers it.
func (c *tlsConn) pump() {
	for c.h != nil && !c.eof {
		b := c.pipe.l.plain
		n, err := 0, error(nil)
		for err == nil && n < len(b) {
			var k int
			k, err = c.tls.Read(b[n:])
			n += k
		}
		c.flush() // an alert, or the answer to a key update
		if n > 0 {
			c.h.OnData(c, b[:n])
		}
		switch {
		case err == nil:
			continue
		case errors.Is(err, errNoData):
			return
		case c.h != nil:
			c.eof = true
			c.h.OnEOF(c, err)
		}
	}
}

// flush hands what crypto/tls has written to the socket.
func (c *tlsConn) flush() {
	l := c.pipe.l
	if len(l.cipher) > 0 {
		c.sock.Write(l.cipher)
		l.cipher = l.cipher[:0]
	}
}

func (c *tlsConn) Write(b []byte) {
	for len(b) > 0 && !c.sock.broken && !c.sock.closed {
		n := min(len(b), tlsBatch)
		_, err := c.tls.Write(b[:n])
		c.flush()
		if err != nil {
			c.sock.setBroken(err)
			return
		}
		b = b[n:]
	}
}

// Writev puts small pieces together, as each write is at least one record.
func (c *tlsConn) Writev(bufs [][]byte) {
	stage := c.pipe.l.stage
	for _, b := range bufs {
		for len(b) > 0 {
			if len(stage) == 0 && len(b) >= tlsRecord {
				n := len(b) - len(b)%tlsRecord
				c.Write(b[:n])
				b = b[n:]
				continue
			}
			n := min(len(b), tlsRecord-len(stage))
			stage = append(stage, b[:n]...)
			b = b[n:]
			if len(stage) == tlsRecord {
				c.Write(stage)
				stage = stage[:0]
			}
		}
	}
	c.Write(stage)
}

func (c *tlsConn) Room(Conn) int {
	if c.h == nil {
		return ReadBufferBytes
	}
	return c.h.Room(c)
}

func (c *tlsConn) OnDrained(Conn) {
	if c.h != nil {
		c.h.OnDrained(c)
	}
}

// OnEOF accepts an end without close_notify. The handler detects a truncated frame by its length.
func (c *tlsConn) OnEOF(_ Conn, err error) {
	switch {
	case c.h == nil:
	case !c.eof:
		c.eof = true
		c.h.OnEOF(c, err)
	case !errors.Is(err, io.EOF):
		c.h.OnBroken(c, err)
	}
}

func (c *tlsConn) OnBroken(_ Conn, err error) {
	if c.h != nil {
		c.h.OnBroken(c, err)
	}
}

func (c *tlsConn) Finish(linger time.Duration) {
	if c.sock.finishing || c.sock.closed {
		return
	}
	c.h = nil
	_ = c.tls.CloseWrite() // fails only when writing has failed before
	c.flush()
	c.sock.Finish(linger)
}

func (c *tlsConn) AtEnd(f func()) { c.sock.AtEnd(f) }

func (c *tlsConn) Abort() {
	c.h = nil
	c.sock.Abort()
}
