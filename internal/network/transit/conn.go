package transit

import (
	"cmp"
	"net"
	"sync"
	"time"
)

const (
	// largeWrite is the size from which a write's progress is tracked. It is smaller than a full TLS record.
	largeWrite = 8 << 10
	// writeChunk is how many bytes are written at a time if the operating system doesn't report the progress of sending.
	writeChunk = 64 << 10
	// pollInterval is how often the operating system is queried for the progress of a large write.
	pollInterval = 200 * time.Millisecond
	// slack saves updates of the socket's deadline. A Conn moves its deadlines later by the time spent sending and receiving bytes, but
	// updates the socket only when these extensions add up to slack. So a fast connection needs no update at all.
	slack = 20 * time.Millisecond
)

// Conn is a network connection that extends its deadlines by the time spent transferring bytes, so that a slow transfer doesn't time out. A
// deadline that has already passed is never extended, so setting a past deadline cancels a wait. Setting the read deadline signals that a
// new response is expected.
//
// Conn must be layered below TLS, so that it observes each byte as it arrives.
type Conn struct {
	net.Conn
	Meter
	outflow outflow // nil if the operating system doesn't report the progress of sending

	mu          sync.Mutex
	read, write deadline
	received    time.Time // when the current response's latest byte arrived; zero before its first byte
	// extendedUntil is the time up to which the current write has extended the deadlines. It is zero while no write is tracked.
	extendedUntil time.Time
	justTracked   bool // TrackWrite was called since the last pollWrite
	pollTimer     *time.Timer
}

// outflow is a function that queries the operating system for a socket's progress in sending. It returns when the peer last accepted bytes,
// and whether more bytes are waiting to be sent or acknowledged.
type outflow func() (last time.Time, more bool)

// Wrap returns nc wrapped in a Conn, or nc itself if nc is already a Conn.
func Wrap(nc net.Conn) *Conn {
	switch c := nc.(type) {
	case *Conn:
		return c
	case interface{ Outflow() (time.Time, bool) }: // a simulated connection
		return &Conn{Conn: nc, outflow: c.Outflow}
	}
	return &Conn{Conn: nc, outflow: outflowOf(nc)}
}

// deadline is a connection's read or write deadline, which is extended by the time spent transferring bytes. It also remembers the value
// that is currently set on the socket.
type deadline struct {
	pausableDeadline
	armed time.Time // the deadline that is currently set on the socket
}

func newDeadline(t time.Time) deadline { return deadline{pausableDeadline{t, time.Now()}, t} }

// postpone moves d later by the duration of a transfer, which lasted from `from` to `to`. The socket has its own copy of the deadline,
// which is updated only for larger changes. postpone returns true if the caller must now set that copy to d.armed. If the socket's copy has
// already expired, postpone does nothing.
func (d *deadline) postpone(from, to time.Time) bool {
	if !d.armed.After(to) {
		return false
	}
	d.extend(from, to)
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

// SetReadDeadline implements net.Conn.
func (c *Conn) SetReadDeadline(t time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.read = newDeadline(t)
	c.received = time.Time{}
	return c.Conn.SetReadDeadline(t)
}

// SetWriteDeadline implements net.Conn.
func (c *Conn) SetWriteDeadline(t time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.write = newDeadline(t)
	return c.Conn.SetWriteDeadline(t)
}

// extendDeadlines extends both the read and the write deadline by a transfer's duration. A response can't arrive while its request is still
// being sent. Likewise, a broker reads no request while it sends a response.
func (c *Conn) extendDeadlines(from, to time.Time) {
	if !to.After(from) {
		return
	}
	c.mu.Lock()
	if c.read.postpone(from, to) {
		_ = c.Conn.SetReadDeadline(c.read.armed) // fails only on a closed connection
	}
	if c.write.postpone(from, to) {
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

// Received reports that bytes of the current response have just arrived. The Conn then moves its deadlines later by the time since the
// previous bytes. Received doesn't block.
//
// Read calls Received. If the Conn leads to the proxy in this process, the proxy also calls it when bytes arrive from the broker. The proxy
// forwards only whole responses, so a slow response would otherwise look like a silent broker.
func (c *Conn) Received() {
	c.mu.Lock()
	now := time.Now()
	from := cmp.Or(c.received, now)
	c.received = now
	c.mu.Unlock()
	c.extendDeadlines(from, now)
}

func (c *Conn) Write(b []byte) (done int, _ error) {
	if len(b) < largeWrite {
		return c.Conn.Write(b)
	}
	most := writeChunk
	if c.TrackWrite(len(b)) {
		most = len(b)
	}
	for done < len(b) {
		from := time.Now()
		n, err := c.Conn.Write(b[done:min(done+most, len(b))])
		done += n
		if err != nil {
			return done, err
		}
		c.extendDeadlines(from, time.Now())
	}
	return done, nil
}

// TrackWrite reports whether the caller may bypass Conn.Write, and write `size` bytes straight to the underlying connection. For a large
// write, TrackWrite begins to poll the operating system for the write's progress, to extend the deadlines. It returns false if the write is
// large and the operating system can't report progress.
//
// Polling is needed because a write returns as soon as its bytes are in the socket's buffer, which may hold megabytes.
func (c *Conn) TrackWrite(size int) bool {
	if size < largeWrite || c.outflow == nil {
		return size < largeWrite
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.extendedUntil.IsZero() {
		c.pollTimer = time.AfterFunc(pollInterval, c.pollWrite)
	}
	c.extendedUntil = time.Now()
	c.justTracked = true
	return true
}

func (c *Conn) pollWrite() {
	c.mu.Lock()
	from := c.extendedUntil
	if from.IsZero() { // the connection was closed
		c.mu.Unlock()
		return
	}
	last, more := c.outflow()
	if last.After(from) {
		c.extendedUntil = last
	}
	if more || c.justTracked { // right after TrackWrite, the write may not have reached the socket yet
		c.pollTimer.Reset(pollInterval)
	} else {
		c.extendedUntil = time.Time{}
	}
	c.justTracked = false
	c.mu.Unlock()
	c.extendDeadlines(from, last)
}

// Close implements net.Conn.
func (c *Conn) Close() error {
	c.mu.Lock()
	c.extendedUntil = time.Time{}
	if c.pollTimer != nil {
		c.pollTimer.Stop()
	}
	c.mu.Unlock()
	return c.Conn.Close()
}
