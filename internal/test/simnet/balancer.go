package simnet

import (
	"net/netip"
	"slices"
)

// Balancer is a simulated TCP load balancer for tests. It passes each connection to the same port of one of its servers, which take turns.
// It never fails, and adds no latency.
type Balancer struct {
	n       *Network
	servers []netip.Addr // the servers that are up
	turn    int
}

// Balancer adds a load balancer with the given IP address and no servers.
func (n *Network) Balancer(ip string) *Balancer {
	defer n.lock()()
	b := &Balancer{n: n}
	n.balancers[netip.MustParseAddr(ip)] = b
	return b
}

// SetUp marks a server as up or down. When a server goes down, its connections are closed on both sides, as with HAProxy's `on-marked-down
// shutdown-sessions`. Bytes that have already reached the server stay in its sockets.
func (b *Balancer) SetUp(ip string, up bool) {
	server := netip.MustParseAddr(ip)
	defer b.n.lock()()
	switch i := slices.Index(b.servers, server); {
	case up && i < 0:
		b.servers = append(b.servers, server)
	case !up && i >= 0:
		b.servers = slices.Delete(b.servers, i, i+1)
		for c := range b.n.conns {
			if c.via == b && c.local.Addr() == server {
				c.sever()
			}
		}
	}
}

// listenerAt returns the listener that a connection to an address would reach, or nil. If the address is a load balancer's, listenerAt also
// returns the load balancer.
func (n *Network) listenerAt(to netip.AddrPort) (*listener, *Balancer) {
	b := n.balancers[to.Addr()]
	if b == nil {
		return n.listeners[to], nil
	}
	if len(b.servers) == 0 {
		return nil, b
	}
	return n.listeners[netip.AddrPortFrom(b.servers[b.turn%len(b.servers)], to.Port())], b
}
