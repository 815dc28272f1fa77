package kconn

import (
	"errors"
	"io"
	"net"
	"os"
	"syscall"

	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn/rawio"
)

// socket is a TCP connection that reads and writes with raw system calls (package [rawio]). An ordinary system call can wake the Go
// runtime's monitor thread, which costs CPU time, and a raw call doesn't. The runtime still handles waiting and deadlines.
type socket struct {
	net.Conn
	raw syscall.RawConn
}

const (
	// largeRead is the smallest read that uses an ordinary system call. Smaller reads use raw calls, which bypass the Go runtime.
	// Processing a large read may take long, so the runtime must be able to preempt that work. Only an ordinary call wakes the runtime's
	// monitor thread, which does the preempting.
	largeRead = 64 << 10
	iovMax    = 1024
)

// newSocket wraps a TCP connection in a socket. It returns other kinds of connections unchanged.
func newSocket(nc net.Conn) net.Conn {
	if t, ok := nc.(*net.TCPConn); ok {
		if raw, err := t.SyscallConn(); err == nil {
			return &socket{nc, raw}
		}
	}
	return nc
}

func (s *socket) SyscallConn() (syscall.RawConn, error) { return s.raw, nil }

// call makes a system call as soon as the socket is ready for it. Its errors look like those of package net.
func (s *socket) call(op string, wait func(func(fd uintptr) bool) error, try func(fd int) (int, error)) (n int, err error) {
	var failed error
	err = wait(func(fd uintptr) bool {
		for failed = syscall.EINTR; errors.Is(failed, syscall.EINTR); {
			n, failed = try(int(fd))
		}
		return !errors.Is(failed, syscall.EAGAIN)
	})
	if e, ok := errors.AsType[*net.OpError](err); ok {
		e.Op = op
	} else if err == nil && failed != nil {
		err = &net.OpError{Op: op, Net: "tcp", Source: s.LocalAddr(), Addr: s.RemoteAddr(), Err: os.NewSyscallError(op, failed)}
	}
	return max(n, 0), err
}

func (s *socket) Read(p []byte) (int, error) {
	if len(p) == 0 || len(p) >= largeRead {
		return s.Conn.Read(p)
	}
	n, err := s.call("read", s.raw.Read, func(fd int) (int, error) { return rawio.Read(fd, p) })
	if n == 0 && err == nil {
		err = io.EOF
	}
	return n, err
}

// writeAll writes bufs to nc, and modifies the slices in bufs. It returns the number of bytes sent, even after an error.
func writeAll(nc net.Conn, bufs net.Buffers) (sent int64, err error) {
	s, ok := nc.(*socket)
	if !ok {
		return bufs.WriteTo(nc)
	}
	for len(bufs) > 0 && err == nil {
		var n int
		n, err = s.call("write", s.raw.Write, func(fd int) (int, error) { return rawio.Writev(fd, bufs[:min(len(bufs), iovMax)]) })
		for sent += int64(n); len(bufs) > 0 && n >= len(bufs[0]); bufs = bufs[1:] {
			n -= len(bufs[0])
		}
		if n > 0 {
			bufs[0] = bufs[0][n:]
		}
	}
	return sent, err
}
