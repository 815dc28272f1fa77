package simnet

import (
	"context"
	"net"
	"net/http"
	"net/netip"
	"os"
	"sync"
	"syscall"
	"time"
)

// Host is one process on a test's simulated network, which the test can kill or freeze. It implements network.Simulated, and may listen on
// any address.
type Host struct {
	n          *Network
	name, site string
	machine    netip.Addr // the address of the machine, if the host has one of its own

	dead, down, frozen bool
}

// Host adds a process at a site.
func (n *Network) Host(site, name string) *Host { return &Host{n: n, name: name, site: site} }

// HostOn adds a process on the machine with the given address. For this process, 0.0.0.0 and 127.0.0.1 mean that address, so processes on
// different machines can have the same configuration.
func (n *Network) HostOn(site, name, ip string) *Host {
	return &Host{n: n, name: name, site: site, machine: netip.MustParseAddr(ip)}
}

// resolve parses an IP address and port, as the host understands them.
func (h *Host) resolve(address string) (netip.AddrPort, error) {
	at, err := netip.ParseAddrPort(address)
	ownMachine := at.Addr().IsUnspecified() || at.Addr() == netip.AddrFrom4([4]byte{127, 0, 0, 1})
	if h.machine.IsValid() && ownMachine {
		at = netip.AddrPortFrom(h.machine, at.Port())
	}
	return at, err
}

func (h *Host) at(place string) bool { return place == Anywhere || place == h.name || place == h.site }

// Kill simulates the death of the process. The host's sockets are reset, its unsent bytes are lost, and it can't open new sockets. So the
// process's goroutines can shut down cleanly without any effect on other hosts.
func (h *Host) Kill() {
	h.n.change(func() {
		h.dead, h.frozen = true, false
		for _, l := range h.n.listeners {
			if l.h == h {
				l.close()
			}
		}
		h.resetAll()
	})
}

// SetDown is like Kill, but the process can come up again with the listeners that it had.
func (h *Host) SetDown(down bool) {
	h.n.change(func() {
		h.down = down
		if down {
			h.resetAll()
		}
	})
}

func (h *Host) resetAll() {
	for c := range h.n.conns {
		if c.h == h {
			c.abort()
		}
	}
}

// SetFrozen suspends or resumes the process, as SIGSTOP and SIGCONT do. While the process is frozen, its kernel still accepts connections
// and bytes. The process reads nothing, its event loops don't run, and the bytes that it writes are sent only after it resumes. Its timers
// still fire, because all hosts share one fake clock.
func (h *Host) SetFrozen(frozen bool) { h.n.change(func() { h.frozen = frozen && !h.dead }) }

// AwaitCPU blocks while the process is frozen, and sometimes adds a random delay.
func (h *Host) AwaitCPU() {
	h.n.mu.Lock()
	for h.frozen {
		h.n.changed.Wait()
	}
	pause := h.n.jitter(64)
	h.n.mu.Unlock()
	time.Sleep(pause)
}

// Transport returns an HTTP transport that opens a new connection for each request, so that no connection remains when a test ends.
func (h *Host) Transport() http.RoundTripper {
	return &http.Transport{DialContext: h.DialContext, DisableKeepAlives: true}
}

func tcp(a netip.AddrPort) net.Addr { return net.TCPAddrFromAddrPort(a) }

func opError(op string, at netip.AddrPort, err error) error {
	if errno, ok := err.(syscall.Errno); ok { //nolint:errorlint // only a bare number needs the name of its call
		err = os.NewSyscallError(op, errno)
	}
	return &net.OpError{Op: op, Net: "tcp", Addr: tcp(at), Err: err}
}

// DialContext connects to an IP address and port. It waits while the link is down.
func (h *Host) DialContext(ctx context.Context, _, address string) (net.Conn, error) {
	to, err := h.resolve(address)
	if err != nil {
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: &net.DNSError{Err: "no such host", Name: address, IsNotFound: true}}
	}
	n := h.n
	defer context.AfterFunc(ctx, func() { defer n.lock()(); n.changed.Broadcast() })()
	defer n.lock()()
	for began := time.Now(); ; {
		l, via := n.listenerAt(to)
		there, back := Link{}, Link{}
		if l != nil {
			there, back = n.link(h, l.h), n.link(l.h, h)
		}
		switch done := began.Add(2*n.o.Latency + there.Delay + back.Delay); {
		case ctx.Err() != nil:
			return nil, opError("dial", to, ctx.Err())
		case time.Now().Before(done):
			n.wait(&n.changed, done)
		case h.dead:
			return nil, opError("dial", to, syscall.ECONNREFUSED) // A dead host's dial fails even if the link is down.
		case h.frozen || there.Down || back.Down:
			n.changed.Wait() // The dial neither succeeds nor fails until the host resumes, or the link is up again.
		case h.down || l == nil || l.h.down:
			return nil, opError("dial", to, syscall.ECONNREFUSED)
		default:
			near, far := n.connect(h, l, to)
			far.via = via
			l.offer(far, there)
			return near, nil
		}
	}
}

// offer passes the server's end of a new connection to Accept, unless the link's limit is reached.
func (l *listener) offer(c *conn, over Link) {
	switch {
	case over.MaxConnections == 0 || l.acceptedFrom(c.peer.h) < over.MaxConnections:
		c.acceptedBy = l
		l.backlog = append(l.backlog, c)
		l.ready.Signal()
	case over.NoAccept:
		l.waiting = append(l.waiting, c)
	default:
		c.closeEnd(false)
	}
}

// offerWaiting offers the connections again that the limit has kept waiting, the oldest first.
func (l *listener) offerWaiting() {
	waiting := l.waiting
	l.waiting = nil
	for _, c := range waiting {
		if !l.closed && !c.closed {
			l.offer(c, l.h.n.link(c.peer.h, l.h))
		}
	}
}

func (l *listener) acceptedFrom(h *Host) (n int) {
	for c := range l.h.n.conns {
		if c.acceptedBy == l && !c.closed && c.peer.h == h {
			n++
		}
	}
	return n
}

// Pair returns both ends of a connection from the host to itself.
func (h *Host) Pair() (net.Conn, net.Conn, error) {
	defer h.n.lock()()
	at := netip.AddrPortFrom(netip.AddrFrom4([4]byte{127, 0, 0, 1}), 0)
	if h.dead || h.down {
		return nil, nil, opError("socketpair", at, syscall.ECONNREFUSED)
	}
	near, far := h.n.connect(h, &listener{h: h, addr: at}, at)
	return near, far, nil
}

// listener is a net.Listener on a test's simulated network.
type listener struct {
	h       *Host
	addr    netip.AddrPort
	ready   sync.Cond
	backlog []*conn
	waiting []*conn // above a link's MaxConnections, with NoAccept
	closed  bool
}

// Listen is net.Listen for an IP address and port.
func (h *Host) Listen(_, address string) (net.Listener, error) {
	at, err := h.resolve(address)
	if err != nil {
		return nil, &net.OpError{Op: "listen", Net: "tcp", Err: err}
	}
	n := h.n
	defer n.lock()()
	if at.Port() == 0 {
		at = netip.AddrPortFrom(at.Addr(), n.freePort())
	}
	if n.listeners[at] != nil || h.dead {
		return nil, opError("listen", at, syscall.EADDRINUSE)
	}
	l := &listener{h: h, addr: at}
	l.ready.L, n.listeners[at] = &n.mu, l
	return l, nil
}

func (l *listener) Addr() net.Addr { return tcp(l.addr) }

func (l *listener) Accept() (net.Conn, error) {
	defer l.h.n.lock()()
	for {
		switch {
		case l.closed:
			return nil, opError("accept", l.addr, net.ErrClosed)
		case len(l.backlog) == 0:
			l.ready.Wait()
		case l.h.frozen:
			l.h.n.changed.Wait()
		default:
			c := l.backlog[0]
			l.backlog = l.backlog[1:]
			return c, nil
		}
	}
}

func (l *listener) Close() error {
	defer l.h.n.lock()()
	l.close()
	return nil
}

func (l *listener) close() {
	if l.closed {
		return
	}
	delete(l.h.n.listeners, l.addr)
	for _, c := range l.backlog {
		c.abort()
	}
	l.closed, l.backlog = true, nil
	l.ready.Broadcast()
	l.h.n.changed.Broadcast()
}
