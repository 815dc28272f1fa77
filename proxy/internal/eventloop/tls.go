package eventloop

import (
	"crypto/tls"
	"errors"
	"io"
	"net"
	"time"
)

// tlsConn is a non-blocking TLS connection that an event loop serves. The caller does the slow handshake on a goroutine. Afterwards
// crypto/tls runs on the loop, with no goroutine or extra buffer per connection.
//
// crypto/tls expects a blocking connection, but the [TLSPipe] below it never blocks on the loop. The pipe's Write fills a scratch buffer,
// and its Read fails with errNoData when no bytes are available. errNoData is a temporary net.Error, like an expired deadline, so
// crypto/tls can resume after it. TestTLSByteByByte checks that crypto/tls still behaves this way.
type tlsConn struct {
	sock *sockConn
	tls  *tls.Conn
	pipe *TLSPipe
	h    Handler // nil once Finish or Abort has been called
	eof  bool    // no more data will arrive
}

// TLSPipe is the net.Conn that lets crypto/tls run on an event loop. During the handshake, it reads and writes the real connection.
// Afterwards it exchanges bytes with the loop's buffers, and never blocks.
type TLSPipe struct {
	net.Conn               // the real connection, used only during the handshake
	peer     io.ReadWriter // Conn, or the HandshakeLimiter's wrapper around Conn
	in       []byte        // received bytes that crypto/tls has not read yet
	l        *Loop         // nil during the handshake
	Refused  error         // a handshake callback may store here why it refused the peer
}

// NewTLSPipe wraps c for tls.Client or tls.Server. early holds the bytes that the caller has already read from c, and Read returns them
// first.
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

// SetWriteDeadline does nothing after the handshake. crypto/tls calls it when it sends close_notify.
func (p *TLSPipe) SetWriteDeadline(t time.Time) error {
	if p.l == nil {
		return p.Conn.SetWriteDeadline(t)
	}
	return nil
}

// noDataError is the temporary error that [TLSPipe.Read] returns instead of blocking when no bytes have arrived. crypto/tls treats it like
// a timeout, and can resume reading later.
type noDataError struct{}

func (noDataError) Error() string   { return "no more data yet" }
func (noDataError) Timeout() bool   { return true }
func (noDataError) Temporary() bool { return true }

var errNoData net.Error = noDataError{}

// tlsRecord is the maximum payload of a TLS record. tlsBatch is how many bytes are encrypted before they are written to the socket.
const (
	tlsRecord = 16 << 10
	tlsBatch  = 4 * tlsRecord
)

// AdoptTLS takes over a TLS connection whose handshake is done, together with the socket of pipe.Conn. Any goroutine may call it.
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
	l.Later(c.decryptAndDeliver) // the handshake may have read more than it needed
	return nil
}

func (c *tlsConn) Discard()         { c.sock.Discard() }
func (c *tlsConn) Remote() string   { return c.sock.Remote() }
func (c *tlsConn) Buffered() int    { return c.sock.Buffered() }
func (c *tlsConn) BytesSent() int64 { return c.sock.BytesSent() }
func (c *tlsConn) HungUp() bool     { return c.sock.HungUp() }

// SetReading resumes or pauses reading from the socket. Bytes that were read before a pause are still delivered.
func (c *tlsConn) SetReading(on bool) { c.sock.SetReading(on) }

func (c *tlsConn) OnData(_ Conn, b []byte) {
	c.pipe.in = b
	c.decryptAndDeliver()
	c.pipe.in = nil // b is the loop's buffer, and must not be kept
}

// decryptAndDeliver decrypts all bytes that have been received, and passes them to the handler.
func (c *tlsConn) decryptAndDeliver() {
	for c.h != nil && !c.eof {
		b := c.pipe.l.plain
		n, err := 0, error(nil)
		for err == nil && n < len(b) {
			var k int
			k, err = c.tls.Read(b[n:])
			n += k
		}
		c.flush() // reading may have produced an alert, or the response to a key update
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

// flush writes the encrypted output of crypto/tls to the socket.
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

// Writev combines small buffers before it encrypts them, because each write produces at least one TLS record.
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

// OnEOF treats a close without TLS's close_notify as a normal end. This is safe, because the handler detects an incomplete frame by its
// length.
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
	_ = c.tls.CloseWrite() // fails only if an earlier write has failed
	c.flush()
	c.sock.Finish(linger)
}

func (c *tlsConn) OnClose(f func()) { c.sock.OnClose(f) }

func (c *tlsConn) Abort() {
	c.h = nil
	c.sock.Abort()
}
