package connshare

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"os"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/priority"
)

var (
	errNotARequest = errors.New("a write to a shared connection must be one whole request")
	errLogin       = errors.New("a client must not log in on a shared connection")
	errNothingDue  = errors.New("no response is due on the shared connection")
	// errNewVersions wraps net.ErrClosed, so that the client dials again, and asks for the broker's versions anew.
	errNewVersions = fmt.Errorf("the broker has restarted with other API versions: %w", net.ErrClosed)
)

// handle is the connection that a client sees. It relies on what franz-go does: one goroutine writes whole requests, another reads their
// responses, and every request has a response. Any goroutine may set a deadline or call Close.
type handle struct {
	transit.Meter // reports the transfers of the borrowed connections, so that the client's timeouts can pause
	pool          *Pool
	addr          string
	level         priority.Level

	last      *kconn.Conn  // the connection of the previous request; only Write uses it
	responses frameCounter // only Read uses it

	mu     sync.Mutex
	closed bool
	group  *group // nil until the first request has shown the client id
	loan   *loan  // nil while no response is due
	// reserved is the connection of the last Fetch, until the next request or for surplusIdle. A Fetch waits at the broker, and the next
	// follows at once. If another client took the connection in between, that Fetch would need a new one.
	reserved        *kconn.Conn
	expiry          *time.Timer // closes reserved; nil before the first Fetch
	readBy, writeBy time.Time
	interrupt       context.CancelCauseFunc // ends a Write's wait for a connection; nil before the first wait
}

// loan is the use of a connection, from a request until no response is due.
type loan struct {
	conn   *kconn.Conn
	stream net.Conn
	meter  transit.Wait
	kept   bool // conn has been written off, and will be reserved afterwards
	due    int  // the responses that have not been read to their end
	ended  chan struct{}
}

// Write sends one request.
func (h *handle) Write(frame []byte) (int, error) {
	key, clientID, err := parseHeader(frame)
	if err != nil {
		return 0, err
	}
	stream := h.continueLoan()
	if stream == nil {
		stream, err = h.beginLoan(key, clientID)
		if err != nil {
			return 0, err
		}
	}
	n, err := stream.Write(frame)
	h.noteError(err)
	return n, err
}

func parseHeader(frame []byte) (_ kmsg.Key, clientID []byte, _ error) {
	r := kbin.Reader{Src: frame}
	size := r.Int32()
	key := kmsg.Key(r.Int16())
	r.Int16() // the version
	r.Int32() // the correlation id
	clientID = r.Span(max(int(r.Int16()), 0))
	switch {
	case !r.Ok() || int(size) != len(frame)-4:
		return 0, nil, errNotARequest
	case key == kmsg.SASLHandshake:
		return 0, nil, errLogin // The login would apply to all other clients too.
	}
	return key, clientID, nil
}

// continueLoan returns the connection on which responses are still due, so that requests and responses keep their order. It returns nil if
// there is none, or if its login must be renewed first.
func (h *handle) continueLoan() net.Conn {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.loan == nil || h.loan.conn.LoginIsDue() {
		return nil
	}
	h.loan.due++
	return h.loan.stream
}

// beginLoan gets a connection for a request. The write deadline and Close end its waits.
func (h *handle) beginLoan(key kmsg.Key, clientID []byte) (net.Conn, error) {
	ctx, interrupt := context.WithCancelCause(context.Background())
	defer interrupt(nil)
	h.mu.Lock()
	if h.closed {
		h.mu.Unlock()
		return nil, net.ErrClosed
	}
	if h.group == nil {
		h.group = h.pool.join(groupKey{addr: h.addr, clientID: string(clientID), level: h.level})
	}
	h.interrupt = interrupt
	if !h.writeBy.IsZero() {
		timeout := time.AfterFunc(time.Until(h.writeBy), func() { interrupt(os.ErrDeadlineExceeded) })
		defer timeout.Stop()
	}
	previous := h.loan
	h.mu.Unlock()

	l, err := h.newLoan(ctx, previous, key == kmsg.Fetch)
	switch {
	case err != nil && ctx.Err() != nil:
		return nil, &net.OpError{Op: "dial", Net: "tcp", Addr: h.RemoteAddr(), Err: context.Cause(ctx)}
	case err != nil:
		return nil, kconn.AsClientError(err)
	}
	if !h.install(l) {
		h.discard(l)
		return nil, net.ErrClosed
	}
	return l.stream, nil
}

func (h *handle) newLoan(ctx context.Context, previous *loan, fetch bool) (_ *loan, err error) {
	if previous != nil {
		// The login must be renewed, which is possible only when no response is due.
		select {
		case <-previous.ended:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	l := &loan{conn: h.takeReserved(), due: 1, ended: make(chan struct{})}
	l.kept = l.conn != nil
	if !l.kept {
		l.conn, err = h.pool.borrow(ctx, h.group, !fetch)
		if err != nil {
			return nil, err
		}
		if h.last != nil && !h.last.HasVersionsOf(l.conn) {
			h.pool.giveBack(h.group, l.conn)
			return nil, errNewVersions
		}
		if fetch {
			l.kept = true
			h.pool.writeOff(h.group)
		}
	}
	h.last = l.conn
	l.stream, err = l.conn.Stream(ctx)
	if err != nil {
		h.discard(l)
		return nil, err
	}
	return l, nil
}

// install makes l the current loan. It returns false if the handle has been closed meanwhile.
func (h *handle) install(l *loan) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.closed {
		return false
	}
	h.loan = l
	l.meter = l.conn.Meter().Await(transit.Observe(context.Background(), h.Moved))
	// These calls fail only on a closed connection, which the write then reports.
	_ = l.stream.SetReadDeadline(h.readBy)
	_ = l.stream.SetWriteDeadline(h.writeBy)
	return true
}

// endLoan ends the current loan. mu is held.
func (h *handle) endLoan() {
	h.loan.meter.End()
	close(h.loan.ended)
	h.loan = nil
}

// discard closes the connection of a loan that is not the current one.
func (h *handle) discard(l *loan) {
	if !l.kept {
		h.pool.writeOff(h.group)
	}
	l.conn.Close()
}

func (h *handle) takeReserved() *kconn.Conn {
	h.mu.Lock()
	defer h.mu.Unlock()
	c := h.reserved
	h.reserved = nil
	if h.expiry != nil {
		h.expiry.Stop()
	}
	return c
}

func (h *handle) closeReserved() {
	if c := h.takeReserved(); c != nil {
		c.Close()
	}
}

// Read reads bytes of the responses that are due. After the last of them, the connection goes back to the pool.
func (h *handle) Read(b []byte) (int, error) {
	h.mu.Lock()
	l := h.loan
	closed := h.closed
	h.mu.Unlock()
	switch {
	case closed:
		return 0, net.ErrClosed
	case l == nil:
		return 0, errNothingDue
	}
	n, err := l.stream.Read(b)
	if n > 0 {
		h.pool.answered.Store(true)
	}
	if err != nil {
		h.noteError(err)
		if !h.pool.answered.Load() {
			err = l.conn.ExplainFirstRead(err)
		}
		return n, err
	}
	if h.countResponses(l, h.responses.count(b[:n])) {
		h.pool.giveBack(h.group, l.conn)
	}
	return n, nil
}

// countResponses notes that n responses have been read to their end. It reports whether the connection must now go back to the pool.
func (h *handle) countResponses(l *loan, n int) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	l.due -= n
	if l.due != 0 || h.closed {
		return false
	}
	h.endLoan()
	if l.kept {
		h.reserved = l.conn
		h.expiry = time.AfterFunc(surplusIdle, h.closeReserved)
	}
	return !l.kept
}

// noteError is called with the result of a read or write. The client closes the handle after an error.
func (h *handle) noteError(err error) {
	if kconn.ClosedByBroker(err) {
		h.pool.closeIdle(h.addr)
	}
}

// Close also closes the borrowed connection, because the responses that are due on it would reach another client.
func (h *handle) Close() error {
	h.mu.Lock()
	if h.closed {
		h.mu.Unlock()
		return nil
	}
	h.closed = true
	if h.interrupt != nil {
		h.interrupt(net.ErrClosed)
	}
	l := h.loan
	if l != nil {
		h.endLoan()
	}
	h.mu.Unlock()
	if l != nil {
		h.discard(l)
	}
	h.closeReserved()
	if h.group != nil {
		h.pool.leave(h.group)
	}
	return nil
}

func (h *handle) SetDeadline(t time.Time) error {
	return errors.Join(h.SetReadDeadline(t), h.SetWriteDeadline(t))
}

func (h *handle) SetReadDeadline(t time.Time) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.readBy = t
	if h.loan == nil {
		return nil
	}
	return h.loan.stream.SetReadDeadline(t)
}

func (h *handle) SetWriteDeadline(t time.Time) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.writeBy = t
	passed := !t.IsZero() && !t.After(time.Now()) // That is how a client cancels a write.
	if passed && h.interrupt != nil {
		h.interrupt(os.ErrDeadlineExceeded)
	}
	if h.loan == nil {
		return nil
	}
	return h.loan.stream.SetWriteDeadline(t)
}

func (h *handle) LocalAddr() net.Addr  { return address("shared") }
func (h *handle) RemoteAddr() net.Addr { return address(h.addr) }

// address is a [net.Addr] that is known only by its text.
type address string

func (address) Network() string  { return "tcp" }
func (a address) String() string { return string(a) }

// frameCounter finds the ends of Kafka's frames in a stream of bytes. A frame begins with its length, in four bytes.
type frameCounter struct {
	length [4]byte
	known  int // the bytes of length that have arrived
	left   int // the bytes that the frame still lacks, once its length is known
}

// count takes the next bytes of the stream, and returns how many frames end in them.
func (f *frameCounter) count(b []byte) (frames int) {
	for len(b) > 0 {
		if f.known < len(f.length) {
			n := copy(f.length[f.known:], b)
			f.known += n
			b = b[n:]
			f.left = int(binary.BigEndian.Uint32(f.length[:]))
		}
		n := min(f.left, len(b))
		f.left -= n
		b = b[n:]
		if f.known == len(f.length) && f.left == 0 {
			f.known = 0
			frames++
		}
	}
	return frames
}
