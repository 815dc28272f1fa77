package simnet

import (
	"net/netip"
	"slices"
)

// Balancer passes each port of its address on to the same port of its servers, in turn. It stands for a TCP load
// balancer that can't fail, and costs no hop.
type Balancer struct {
	n       *Network
	servers []netip.Addr // those that are up
	turn    int
}

// Balancer adds one without servers.
func (n *Network) Balancer(ip string) *Balancer {
	defer n.lock()()
	b := &Balancer{n: n}
	n.balancers[netip.MustParseAddr(ip)] = b
	return b
}

// SetUp marks a server as up or down. The connections to one that is down are closed on both sides, as HAProxy's
// `on-marked-down shutdown-sessions` does. What has reached that server stays in its sockets.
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

// listenerAt returns who answers at an address, or nil, and the balancer that lies between.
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
