package transit

import (
	"cmp"
	"net"
	"sync"
	"time"
)

const (
	// largeWrite is the size from which a write is watched. It is below that of a full TLS record.
	largeWrite = 8 << 10
	// piece is how much is written at a time where the system doesn't tell what has left.
	piece = 64 << 10
	// lookEvery is how often the system is asked about a large write.
	lookEvery = 200 * time.Millisecond
	// slack is how far the socket's deadline may lag, so that a fast link never has it set again.
	slack = 20 * time.Millisecond
)

// Conn is a connection whose deadlines are put off by the time of its transfers. One that has passed stays so, which is how
// a wait is cancelled. Setting the read deadline says that a new answer is awaited.
//
// It belongs below TLS, where each byte shows.
type Conn struct {
	net.Conn
	Meter
	outflow outflow // nil if the system doesn't tell

	mu          sync.Mutex
	read, write deadline
	received    time.Time // the latest byte of the present answer; zero before its first
	sent        time.Time // up to when the present write is excused; zero while none is watched
	announced   bool      // Watch was called since the last look
	look        *time.Timer
}

// outflow returns when the peer has last taken bytes, and whether more wait for it.
type outflow func() (last time.Time, more bool)

// Wrap returns nc itself if that is a Conn already.
func Wrap(nc net.Conn) *Conn {
	switch c := nc.(type) {
	case *Conn:
		return c
	case interface{ Outflow() (time.Time, bool) }: // a simulated one
		return &Conn{Conn: nc, outflow: c.Outflow}
	}
	return &Conn{Conn: nc, outflow: outflowOf(nc)}
}

type deadline struct {
	clock
	armed time.Time // what the socket has
}

func newDeadline(t time.Time) deadline { return deadline{clock{t, time.Now()}, t} }

// putOff reports whether the socket needs the new value of armed.
func (d *deadline) putOff(from, to time.Time) bool {
	if !d.armed.After(to) {
		return false
	}
	d.excuse(from, to)
	if d.due.Sub(d.armed) < slack {
		return false
	}
	d.armed = d.due
	return true
}

// SetDeadline sets both deadlines.
func (c *Conn) SetDeadline(t time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	d := newDeadline(t)
	c.read = d
	c.write = d
	c.received = time.Time{}
	return c.Conn.SetDeadline(t)
}

// SetReadDeadline is that of net.Conn.
func (c *Conn) SetReadDeadline(t time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.read = newDeadline(t)
	c.received = time.Time{}
	return c.Conn.SetReadDeadline(t)
}

// SetWriteDeadline is that of net.Conn.
func (c *Conn) SetWriteDeadline(t time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.write = newDeadline(t)
	return c.Conn.SetWriteDeadline(t)
}

// excuse puts both deadlines off, because an answer can't come while its request leaves, and a broker reads no request while
// it sends an answer.
func (c *Conn) excuse(from, to time.Time) {
	if !to.After(from) {
		return
	}
	c.mu.Lock()
	if c.read.putOff(from, to) {
		_ = c.Conn.SetReadDeadline(c.read.armed) // it fails only on a closed connection
	}
	if c.write.putOff(from, to) {
		_ = c.Conn.SetWriteDeadline(c.write.armed)
	}
	c.mu.Unlock()
	c.Moved(from, to)
}

func (c *Conn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if n > 0 {
		c.Received()
	}
	return n, err
}

// Received notes bytes of the present answer. Read calls it, and so does a proxy in this process that gathers the whole answer
// before it hands on any. It doesn't block.
func (c *Conn) Received() {
	c.mu.Lock()
	now := time.Now()
	from := cmp.Or(c.received, now)
	c.received = now
	c.mu.Unlock()
	c.excuse(from, now)
}

func (c *Conn) Write(b []byte) (done int, _ error) {
	if len(b) < largeWrite {
		return c.Conn.Write(b)
	}
	most := piece
	if c.Watch(len(b)) {
		most = len(b)
	}
	for done < len(b) {
		from := time.Now()
		n, err := c.Conn.Write(b[done:min(done+most, len(b))])
		done += n
		if err != nil {
			return done, err
		}
		c.excuse(from, time.Now())
	}
	return done, nil
}

// Watch prepares for a write of size bytes to the wrapped connection. If it returns false, they must go through Write.
//
// A write returns when the socket's buffer has its bytes, which may be megabytes. Only the system sees them leave.
func (c *Conn) Watch(size int) bool {
	if size < largeWrite || c.outflow == nil {
		return size < largeWrite
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.sent.IsZero() {
		c.look = time.AfterFunc(lookEvery, c.lookAtWrite)
	}
	c.sent = time.Now()
	c.announced = true
	return true
}

func (c *Conn) lookAtWrite() {
	c.mu.Lock()
	from := c.sent
	if from.IsZero() { // it was closed
		c.mu.Unlock()
		return
	}
	last, more := c.outflow()
	if last.After(from) {
		c.sent = last
	}
	if more || c.announced { // a write that was just announced may not have reached the socket
		c.look.Reset(lookEvery)
	} else {
		c.sent = time.Time{}
	}
	c.announced = false
	c.mu.Unlock()
	c.excuse(from, last)
}

// Close is that of net.Conn.
func (c *Conn) Close() error {
	c.mu.Lock()
	c.sent = time.Time{}
	if c.look != nil {
		c.look.Stop()
	}
	c.mu.Unlock()
	return c.Conn.Close()
}
