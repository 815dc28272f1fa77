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

// Options of Open. With the zero value a Set only binds.
type Options struct {
	Systemd Systemd
	// Handover is the path of the Unix socket on which one process passes its
	// sockets to the next; empty: none.
	Handover string
}

// Set holds the listening sockets of a process. It is safe for concurrent use.
type Set struct {
	o   Options
	log *slog.Logger

	mu          sync.Mutex
	held        []*socket
	offered     []*socket // by the predecessor, and not asked for so far
	predecessor *net.UnixConn
	successor   *net.UnixConn
}

// socket is a bare descriptor, because os.File.Fd may switch off the non-blocking
// mode that all copies of a socket share.
type socket struct {
	fd   int
	addr *net.TCPAddr
	used bool // Listen has returned it
	lent bool // and that listener is open
	kept bool // systemd has a copy
}

// Open takes over the sockets that systemd has passed.
func Open(o Options, log *slog.Logger) *Set {
	s := &Set{o: o, log: log, held: adopt(o.Systemd.Sockets)}
	for _, k := range s.held {
		k.kept = true
	}
	return s
}

// adopt keeps the descriptors that are listening TCP sockets and closes the others.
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

// boundTo matches the sockets with this address. Go binds 0.0.0.0 as [::].
func boundTo(want *net.TCPAddr) func(*socket) bool {
	all := func(ip net.IP) bool { return ip == nil || ip.IsUnspecified() }
	return func(k *socket) bool {
		if k.addr.Port != want.Port {
			return false
		}
		return k.addr.IP.Equal(want.IP) || (all(k.addr.IP) && all(want.IP))
	}
}

// Listen is net.Listen for TCP. The socket stays open in the Set when the listener
// is closed, and the next Listen on its address returns it again.
func (s *Set) Listen(network, address string) (net.Listener, error) {
	want, err := net.ResolveTCPAddr(network, address)
	if err != nil || want.Port == 0 {
		return net.Listen(network, address)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	var k *socket
	if i := slices.IndexFunc(s.held, boundTo(want)); i >= 0 {
		k = s.held[i]
	} else {
		k, err = s.obtain(want)
		if err != nil {
			return nil, err
		}
		s.held = append(s.held, k)
	}
	if k.lent {
		return nil, fmt.Errorf("listen on %s twice: %w", address, syscall.EADDRINUSE)
	}
	ln, err := k.listener()
	if err != nil {
		return nil, fmt.Errorf("listen on %s: %w", address, err)
	}
	k.used = true
	k.lent = true
	return &loan{Listener: ln, giveBack: sync.OnceFunc(func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		k.lent = false
	})}, nil
}

// loan is a listener on a socket of a Set.
type loan struct {
	net.Listener
	giveBack func()
}

func (l *loan) Close() error {
	l.giveBack()
	return l.Listener.Close()
}

// obtain binds the address, or takes it from the process that has it. Binding
// comes first, because a predecessor in another network namespace has sockets with
// the same addresses that are of no use here.
func (s *Set) obtain(want *net.TCPAddr) (*socket, error) {
	k, err := bind(want)
	if !errors.Is(err, syscall.EADDRINUSE) {
		return k, err
	}
	if s.drop(func(k *socket) bool { return !k.used && k.addr.Port == want.Port }) {
		// The configured host has changed. systemd closes its copy in its own time.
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
	if e := s.meetPredecessor(); e != nil {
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

// drop closes the matching sockets, here and in systemd's store, and reports
// whether there were any.
func (s *Set) drop(match func(*socket) bool) bool {
	n := len(s.held)
	s.held = slices.DeleteFunc(s.held, func(k *socket) bool {
		if !match(k) {
			return false
		}
		s.log.Info("systemd passed a socket that the configuration does not name: it is closed", "address", k.addr.String())
		_ = s.o.Systemd.remove(k) // a socket unit's socket is not in the store
		k.close()
		return true
	})
	return len(s.held) < n
}

// Settle is called after the last Listen. It closes the sockets that were not
// asked for, and stores the new ones with systemd.
func (s *Set) Settle() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.drop(func(k *socket) bool { return !k.used })
	closeAll(&s.offered)
	for _, k := range s.held {
		if k.kept || s.o.Systemd.Notify == "" {
			continue
		}
		if err := s.o.Systemd.store(k); err != nil {
			s.log.Warn("systemd does not keep the listening sockets, so a restart will refuse connections", "err", err)
			return
		}
		k.kept = true
	}
}

// Kept reports whether systemd keeps sockets open after this process has ended.
func (s *Set) Kept() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.ContainsFunc(s.held, func(k *socket) bool { return k.kept })
}

// Release closes the Set's copies, so that each port closes with its listener.
func (s *Set) Release() {
	s.mu.Lock()
	defer s.mu.Unlock()
	closeAll(&s.held)
	closeAll(&s.offered)
}

// Close is Release, and lets the successor begin to serve.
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
