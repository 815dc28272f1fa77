package proxy

import (
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"
)

// socketCounts counts the clients' open sockets, in total and by IP address, to enforce the limits on connections. A socket still counts
// after the proxy has stopped serving its client, while that client reads the remaining bytes.
type socketCounts struct {
	sockets    atomic.Int64
	turnedAway atomic.Pointer[refusal] // nil until a connection is turned away

	mu   sync.Mutex
	from map[netip.Addr]int
}

// refusal says when and why the proxy had no room for a connection.
type refusal struct {
	at  time.Time
	why error
}

// TurnedAway returns when and why the proxy last had no room for a new connection, because of Limits.MaxConnections or a limit of the
// operating system. The reason is nil if that has never happened.
func (p *Proxy) TurnedAway() (at time.Time, why error) {
	if r := p.turnedAway.Load(); r != nil {
		return r.at, r.why
	}
	return time.Time{}, nil
}

func (p *Proxy) noteTurnedAway(why error) { p.turnedAway.Store(&refusal{time.Now(), why}) }

// admit counts a new connection and reports whether it is within the total limit. In either case, the caller must later call uncountSocket
// and sessionClosed.
func (p *Proxy) admit() (limit int, ok bool) {
	p.open.Add(1)
	limit = p.limits().MaxConnections
	return limit, p.sockets.Add(1) <= int64(limit)
}

// admitIP counts a connection for its IP address and reports whether it is within the limit per address. In either case, the caller must
// later call uncountSocket.
func (p *Proxy) admitIP(ip netip.Addr) (limit int, ok bool) {
	if !ip.IsValid() {
		return 0, true
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	n := p.from[ip] + 1
	p.from[ip] = n
	limit = p.limits().MaxConnectionsPerIP
	return limit, limit <= 0 || n <= limit
}

// uncountSocket removes a closed socket from the counts. ip is zero if admitIP did not count the socket.
func (p *Proxy) uncountSocket(ip netip.Addr) {
	p.sockets.Add(-1)
	if !ip.IsValid() {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if n := p.from[ip]; n > 1 {
		p.from[ip] = n - 1
	} else {
		delete(p.from, ip)
	}
}

// sessionClosed counts the end of a client connection, even if the connection never became a session.
func (p *Proxy) sessionClosed(reason CloseReason) {
	p.open.Add(-1)
	p.m.closed[reason].Inc()
	select {
	case p.pool.connClosed <- struct{}{}: // wakes Proxy.drain
	default:
	}
}

// Unanswered returns how many connections to brokers could not be opened, were closed by the broker before its first response, or had to
// wait long for that response. That is what happens to clients when a broker has reached its limit on connections.
func (p *Proxy) Unanswered() uint64 { return p.unanswered.Load() }

// unansweredAfter is the wait for a broker's first response after which a connection counts as unanswered.
const unansweredAfter = 2 * time.Second

// awaitFirstResponse counts the session's new connection to a broker as unanswered if it stays silent. Above max.connections, the broker's
// kernel completes the connection, but the broker doesn't read from it.
func (s *session) awaitFirstResponse() {
	up := s.upstream
	s.l.AfterFunc(unansweredAfter, func() {
		if !s.closed && s.upstream == up && !s.brokerHeard {
			s.p.unanswered.Add(1)
		}
	})
}

// ipOf returns the IP address of a, or the zero address if a is not a TCP address.
func ipOf(a net.Addr) netip.Addr {
	if t, ok := a.(*net.TCPAddr); ok {
		return t.AddrPort().Addr().Unmap()
	}
	return netip.Addr{}
}
