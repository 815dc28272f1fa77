// Package pipe connects a goroutine with an event loop of the same process, without the kernel.
//
// A socket pair copies each byte twice, and allocates kernel pages in between. A pipe copies each byte only once if the reader is already
// waiting, because the writer then fills the reader's own buffer. Unlike net.Pipe, this pipe has non-blocking calls and a buffer, so a
// small message takes one call on each side.
package pipe

import (
	"bytes"
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"syscall"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/network"
)

// BufferBytes is how many bytes each end buffers while its reader is not waiting. An end keeps the buffer's memory until it is closed.
const BufferBytes = 32 << 10

// New returns the two ends of a pipe. They are alike, and report errors as sockets do.
func New() (network.Socket, network.Socket) {
	mu := new(sync.Mutex)
	now := time.Now()
	a := &end{mu: mu, received: now}
	b := &end{mu: mu, received: now}
	a.peer = b
	b.peer = a
	a.changed.L = mu
	b.changed.L = mu
	return a, b
}

// end is one of the two ends of an in-memory connection between a goroutine and an event loop. It implements [network.Socket], and buffers
// the bytes that the other end has written.
type end struct {
	mu   *sync.Mutex // guards both ends
	peer *end

	// lent is the buffer of a Read call that is waiting, or nil. The peer writes directly into this buffer, and len(lent) is the number of
	// bytes written so far. Only bytes that don't fit go to the field unread, so that field is empty while lent has room.
	lent     []byte
	unread   bytes.Buffer
	received time.Time

	// writeClosed means that this end can no longer write. closed means that it can no longer read either.
	writeClosed, closed         bool
	reset                       bool // the peer reads an error instead of the end of the stream
	readDeadline, writeDeadline time.Time
	changed                     sync.Cond
	notify                      func()
}

// wake notifies the users of this end that a blocked call may now be able to proceed. mu is held.
func (e *end) wake() {
	e.changed.Broadcast()
	if e.notify != nil {
		e.notify()
	}
}

// wait blocks until the method wake is called, or until the deadline. mu is held.
func (e *end) wait(deadline time.Time) {
	if !deadline.IsZero() {
		defer time.AfterFunc(time.Until(deadline), func() {
			e.mu.Lock() // the lock ensures that the broadcast comes after Wait has begun
			defer e.mu.Unlock()
			e.changed.Broadcast()
		}).Stop()
	}
	e.changed.Wait()
}

// read implements TryRead. mu is held.
func (e *end) read(b []byte) (int, error) {
	switch had := e.unread.Len(); {
	case e.closed:
		return 0, net.ErrClosed
	case had > 0:
		if had == BufferBytes {
			e.peer.wake()
		}
		return e.unread.Read(b)
	case e.peer.reset:
		return 0, syscall.ECONNRESET
	case e.peer.writeClosed:
		return 0, nil
	}
	return 0, syscall.EAGAIN
}

// write implements TryWrite. mu is held.
func (e *end) write(bufs ...[]byte) (done int, _ error) {
	to := e.peer
	switch {
	case e.closed:
		return 0, net.ErrClosed
	case e.writeClosed || to.closed:
		return 0, syscall.EPIPE
	case to.unread.Len() == BufferBytes:
		return 0, syscall.EAGAIN
	}
	for _, b := range bufs {
		direct := min(len(b), cap(to.lent)-len(to.lent))
		taken := min(len(b), direct+BufferBytes-to.unread.Len())
		to.lent = append(to.lent, b[:direct]...)
		to.unread.Write(b[direct:taken])
		done += taken
	}
	to.received = time.Now()
	to.wake()
	return done, nil
}

func (e *end) TryRead(b []byte) (int, error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.read(b)
}

func (e *end) TryWrite(bufs ...[]byte) (int, error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.write(bufs...)
}

func (e *end) Read(b []byte) (int, error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for !passed(e.readDeadline) {
		switch n, err := e.read(b); {
		case n > 0:
			return n, nil
		case len(b) == 0 && !e.closed:
			// As with a socket, a read into an empty buffer succeeds at once, and doesn't mean the end of the stream.
			return n, nil
		case err == nil:
			return 0, io.EOF
		case !errors.Is(err, syscall.EAGAIN):
			return 0, opError("read", err)
		}
		if n := e.lend(b); n > 0 {
			return n, nil
		}
	}
	return 0, opError("read", os.ErrDeadlineExceeded)
}

// lend lets the peer write directly into b, and waits for the next wake or the read deadline. It returns how many bytes the peer has
// written into b. mu is held.
func (e *end) lend(b []byte) (filled int) {
	if e.lent != nil { // another Read is already waiting with its own buffer
		e.wait(e.readDeadline)
		return 0
	}
	e.lent = b[:0:len(b)]
	e.wait(e.readDeadline)
	filled = len(e.lent)
	e.lent = nil
	return filled
}

func (e *end) Write(b []byte) (done int, _ error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for !passed(e.writeDeadline) {
		n, err := e.write(b[done:])
		done += n
		switch {
		case err != nil && !errors.Is(err, syscall.EAGAIN):
			return done, opError("write", err)
		case done == len(b):
			return done, nil
		}
		e.wait(e.writeDeadline)
	}
	return done, opError("write", os.ErrDeadlineExceeded)
}

func passed(deadline time.Time) bool { return !deadline.IsZero() && !time.Now().Before(deadline) }

// opError wraps an error in the same types as package net does. franz-go uses these types to decide whether to retry a request.
func opError(op string, err error) error {
	if errno, ok := errors.AsType[syscall.Errno](err); ok {
		err = os.NewSyscallError(op, errno)
	}
	return &net.OpError{Op: op, Net: address{}.Network(), Err: err}
}

// change runs f under the lock, and then wakes both ends.
func (e *end) change(f func()) {
	e.mu.Lock()
	defer e.mu.Unlock()
	f()
	e.wake()
	e.peer.wake()
}

func (e *end) CloseWrite() error {
	e.change(func() { e.writeClosed = true })
	return nil
}

func (e *end) Close() error {
	e.change(e.close)
	return nil
}

func (e *end) Reset() {
	e.change(func() {
		e.reset = true
		e.close()
	})
}

func (e *end) close() {
	e.writeClosed = true
	e.closed = true
	e.unread = bytes.Buffer{}
	e.notify = nil
}

func (e *end) Poll() network.Events {
	e.mu.Lock()
	defer e.mu.Unlock()
	gone := e.closed || e.peer.closed
	hungUp := e.closed || e.peer.writeClosed
	return network.Events{
		Read:   e.unread.Len() > 0 || hungUp,
		Write:  e.peer.unread.Len() < BufferBytes || gone,
		HungUp: hungUp,
		Failed: gone,
	}
}

func (e *end) Notify(f func()) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.notify = f
}

func (e *end) LastReceived() time.Time {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.received
}

func (e *end) setDeadlines(t time.Time, which ...*time.Time) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, deadline := range which {
		*deadline = t
	}
	e.changed.Broadcast()
	return nil
}

func (e *end) SetDeadline(t time.Time) error {
	return e.setDeadlines(t, &e.readDeadline, &e.writeDeadline)
}
func (e *end) SetReadDeadline(t time.Time) error  { return e.setDeadlines(t, &e.readDeadline) }
func (e *end) SetWriteDeadline(t time.Time) error { return e.setDeadlines(t, &e.writeDeadline) }
func (*end) Retransmits() bool                    { return false }
func (*end) LocalAddr() net.Addr                  { return address{} }
func (*end) RemoteAddr() net.Addr                 { return address{} }

// address is the placeholder net.Addr that both ends of an in-memory pipe report as their local and remote address.
type address struct{}

func (address) Network() string { return "pipe" }
func (address) String() string  { return "pipe" }
