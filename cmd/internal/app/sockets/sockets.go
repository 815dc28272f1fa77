// Package sockets keeps listening sockets open across restarts, so that a client
// that connects meanwhile waits in the kernel's backlog and is not refused.
//
// A socket comes from systemd (systemd.go), from the process that this one
// replaces (handover.go), or from bind.
package sockets

import (
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Options tells [Open] from where listening sockets can be inherited: from systemd, or from the process that this one replaces. With the
// zero value, a [Set] only binds new sockets.
type Options struct {
	Systemd Systemd
	// Handover is the path of the Unix socket over which a process passes its listening sockets to its successor. If the path is empty,
	// there is no handover.
	Handover string
}

// Set holds the listening sockets of a process, and keeps them open so that they can be passed on to the next process at a restart. It is
// safe for concurrent use.
type Set struct {
	o   Options
	log *slog.Logger

	mu          sync.Mutex
	sockets     []*socket
	offered     []*socket // sockets that the old process has sent, and that Listen has not needed yet
	predecessor *net.UnixConn
	successor   *net.UnixConn
}

// socket is one listening TCP socket that a [Set] keeps open. It holds a bare file descriptor instead of an os.File, because os.File.Fd may
// switch off the non-blocking mode that all copies of a socket share.
type socket struct {
	fd           int
	addr         *net.TCPAddr
	used         bool // Listen has returned a listener for this socket
	listenerOpen bool // the listener that Listen returned is still open
	inSystemd    bool // systemd has a copy of the descriptor
}

// Open returns a Set that contains the sockets that systemd has passed to the process.
func Open(o Options, log *slog.Logger) *Set {
	s := &Set{o: o, log: log, sockets: adopt(o.Systemd.Sockets)}
	for _, k := range s.sockets {
		k.inSystemd = true
	}
	return s
}

// adopt returns a socket for each of the descriptors that is a listening TCP socket. It closes the other descriptors.
func adopt(fds []int) (out []*socket) {
	for _, fd := range fds {
		unix.CloseOnExec(fd)
		k := &socket{fd: fd}
		if ln, err := k.listener(); err == nil {
			k.addr, _ = ln.Addr().(*net.TCPAddr)
			_ = ln.Close()
		}
		if k.addr == nil {
			k.close()
			continue
		}
		out = append(out, k)
	}
	return out
}

func (k *socket) close() { _ = unix.Close(k.fd) }

func dup(fd uintptr) (int, error) { return unix.FcntlInt(fd, unix.F_DUPFD_CLOEXEC, 0) }

func (k *socket) listener() (net.Listener, error) {
	fd, err := dup(uintptr(k.fd))
	if err != nil {
		return nil, err
	}
	f := os.NewFile(uintptr(fd), "listener")
	defer func() { _ = f.Close() }()
	return net.FileListener(f)
}

// boundTo returns a function that reports whether a socket is bound to the address want. All unspecified IP addresses are treated as equal,
// because Go binds 0.0.0.0 as [::].
func boundTo(want *net.TCPAddr) func(*socket) bool {
	all := func(ip net.IP) bool { return ip == nil || ip.IsUnspecified() }
	return func(k *socket) bool {
		if k.addr.Port != want.Port {
			return false
		}
		return k.addr.IP.Equal(want.IP) || (all(k.addr.IP) && all(want.IP))
	}
}

// Listen works like net.Listen for TCP. When the listener is closed, its socket stays open in the Set, and the next Listen on the same
// address reuses the socket.
func (s *Set) Listen(network, address string) (net.Listener, error) {
	want, err := net.ResolveTCPAddr(network, address)
	if err != nil || want.Port == 0 {
		return net.Listen(network, address)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	var k *socket
	if i := slices.IndexFunc(s.sockets, boundTo(want)); i >= 0 {
		k = s.sockets[i]
	} else {
		k, err = s.obtain(want)
		if err != nil {
			return nil, err
		}
		s.sockets = append(s.sockets, k)
	}
	if k.listenerOpen {
		return nil, fmt.Errorf("listen on %s twice: %w", address, syscall.EADDRINUSE)
	}
	ln, err := k.listener()
	if err != nil {
		return nil, fmt.Errorf("listen on %s: %w", address, err)
	}
	k.used = true
	k.listenerOpen = true
	return &setListener{Listener: ln, onClose: sync.OnceFunc(func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		k.listenerOpen = false
	})}, nil
}

// setListener is the net.Listener that [Set.Listen] returns. Closing the listener leaves its socket open in the [Set], and makes the socket
// available for the next Listen.
type setListener struct {
	net.Listener
	onClose func()
}

func (l *setListener) Close() error {
	l.onClose()
	return l.Listener.Close()
}

// obtain returns a listening socket for the address. It first tries to bind a new socket. If the address is in use, it requests the socket
// from the Lockstep process that this one replaces.
//
// The order matters if that process runs in another network namespace. Its sockets may then have the right addresses, and still be useless
// to this process.
func (s *Set) obtain(want *net.TCPAddr) (*socket, error) {
	k, err := bind(want)
	if !errors.Is(err, syscall.EADDRINUSE) {
		return k, err
	}
	if s.drop(func(k *socket) bool { return !k.used && k.addr.Port == want.Port }) {
		// The port was blocked by a socket that systemd had passed in for a different host address, so the configured host has changed.
		// drop has closed that socket, and told systemd to close its own descriptor too. systemd does so asynchronously, so retry the bind.
		for try := 0; try < 100 && errors.Is(err, syscall.EADDRINUSE); try++ {
			time.Sleep(10 * time.Millisecond)
			k, err = bind(want)
		}
		if err != nil {
			err = fmt.Errorf("%w: systemd holds this port under another host; give ListenStream= the configured address", err)
		}
		return k, err
	}
	if s.o.Handover == "" {
		return nil, err
	}
	if e := s.fetchFromPredecessor(); e != nil {
		return nil, fmt.Errorf("%w, and no process hands it over at %s: %w", err, s.o.Handover, e)
	}
	i := slices.IndexFunc(s.offered, boundTo(want))
	if i < 0 {
		return nil, fmt.Errorf("%w, and the process at %s has no socket with this address", err, s.o.Handover)
	}
	k = s.offered[i]
	s.offered = slices.Delete(s.offered, i, i+1)
	return k, nil
}

func bind(addr *net.TCPAddr) (*socket, error) {
	ln, err := net.ListenTCP("tcp", addr)
	if err != nil {
		return nil, err
	}
	defer func() { _ = ln.Close() }()
	raw, err := ln.SyscallConn()
	if err != nil {
		return nil, err
	}
	k := &socket{addr: ln.Addr().(*net.TCPAddr)}
	if e := raw.Control(func(fd uintptr) { k.fd, err = dup(fd) }); e != nil {
		return nil, e
	}
	return k, err
}

// drop closes the matching sockets and removes them from systemd's file descriptor store. It reports whether any socket matched.
func (s *Set) drop(match func(*socket) bool) bool {
	n := len(s.sockets)
	s.sockets = slices.DeleteFunc(s.sockets, func(k *socket) bool {
		if !match(k) {
			return false
		}
		s.log.Info("systemd passed a socket that the configuration does not name: it is closed", "address", k.addr.String())
		_ = s.o.Systemd.remove(k) // The error is ignored, because a socket from a socket unit is not in the store.
		k.close()
		return true
	})
	return len(s.sockets) < n
}

// FinishListening must be called after the last Listen. It closes the inherited sockets that no Listen has used, and puts the new sockets
// into systemd's file descriptor store.
func (s *Set) FinishListening() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.drop(func(k *socket) bool { return !k.used })
	closeAll(&s.offered)
	for _, k := range s.sockets {
		if k.inSystemd || s.o.Systemd.Notify == "" {
			continue
		}
		if err := s.o.Systemd.store(k); err != nil {
			s.log.Warn("systemd does not keep the listening sockets, so a restart will refuse connections", "err", err)
			return
		}
		k.inSystemd = true
	}
}

// KeptBySystemd reports whether systemd keeps sockets open after this process has ended.
func (s *Set) KeptBySystemd() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.ContainsFunc(s.sockets, func(k *socket) bool { return k.inSystemd })
}

// Release closes the Set's own descriptors, so that each port closes as soon as its listener is closed.
func (s *Set) Release() {
	s.mu.Lock()
	defer s.mu.Unlock()
	closeAll(&s.sockets)
	closeAll(&s.offered)
}

// Close closes the Set's descriptors of the listening sockets. If a new Lockstep process is waiting to take the sockets over, Close also
// signals that the new process may begin to serve.
func (s *Set) Close() {
	s.Release()
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, c := range []*net.UnixConn{s.predecessor, s.successor} {
		if c != nil {
			_ = c.Close()
		}
	}
}

func closeAll(list *[]*socket) {
	for _, k := range *list {
		k.close()
	}
	*list = nil
}
