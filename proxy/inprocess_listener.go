package proxy

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"strconv"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/network/pipe"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/priority"
	"github.com/lockstep-kafka/lockstep/proxy/internal/eventloop"
)

// inner describes a listener whose clients are in this process. No fence applies to them, and they are told the brokers'
// own addresses, which Kerberos and IAM sign.
type inner struct {
	route  *route
	ids    *sync.Map // broker ids, by the addresses that its clients were told
	level  priority.Level
	client *swapClient // of a second session whose listener swaps
}

func (in *inner) advertise(id int32, host string, port int32) (string, int32, bool) {
	in.ids.Store(net.JoinHostPort(host, strconv.Itoa(int(port))), id)
	return host, port, true
}

// first reports whether a session copies partitions that clients wait for. It then never waits for the proxy's memory, which
// backlogs and those very clients may have taken. It has one request at a time, whose answer the mirror bounds.
func (s *session) first() bool {
	return s.listener != nil && s.listener.inner != nil && s.listener.inner.level == priority.Protected
}

// DialFunc opens a connection.
type DialFunc = func(ctx context.Context, network, addr string) (net.Conn, error)

// Dialer returns a function with which Lockstep's own clients connect to a broker of the destination, and see its mirror
// topics as any client does. They use no TLS. The proxy does, unless settings is nil. No other process can
// reach these connections, so the settings may hold Lockstep's own certificate (W14). It needs Options.View.
func (p *Proxy) Dialer(settings func(addr string) *tls.Config) DialFunc {
	return p.dialer(p.destination.cluster, twin{view: p.view, handlers: p.handlers}, settings)
}

// SourceDialer is [Proxy.Dialer] for a source that has a ledger.
func (f *Front) SourceDialer(settings func(addr string) *tls.Config) DialFunc {
	return f.p.dialer(f.source.Load(), *f.twin, settings)
}

func (p *Proxy) dialer(c *cluster, at twin, settings func(addr string) *tls.Config) DialFunc {
	r := &route{cluster: c, handler: at.handlers}
	ids := &sync.Map{}
	var listeners [priority.Levels]*listener
	for level := range priority.Levels {
		listeners[level] = &listener{p: p, inner: &inner{route: r, ids: ids, level: level}}
	}
	return func(ctx context.Context, _, addr string) (net.Conn, error) {
		// No request may reach a cluster before its mirror topics are known (H10).
		if err := at.view.WaitReady(ctx); err != nil {
			return nil, fmt.Errorf("connect to %s: %w", addr, err)
		}
		for !p.running.Load() {
			if p.ending.Load() || !backoff.Sleep(ctx, 5*time.Millisecond) {
				return nil, fmt.Errorf("connect to %s: %w", addr, errEnded)
			}
		}
		a := arrival{listener: listeners[priority.Of(ctx)], brokerID: bootstrap, name: "Lockstep's own"}
		if id, ok := ids.Load(addr); ok {
			a.brokerID = id.(int32)
		}
		// The broker is dialled first, so that the caller hears why that fails.
		var err error
		a.upstream, err = p.dialAddr(ctx, settings, addr, true)
		if err != nil {
			return nil, err
		}
		c, err := p.admitInner(a)
		if err != nil {
			a.upstream.Discard()
		}
		return c, err
	}
}

// dialThrough gives the client a second session in place of its broker. Handlers don't nest, so that is how a front
// raises the leader epochs of a cluster that has mirror topics.
func (s *session) dialThrough(r *route, id int32) (eventloop.NetConn, error) {
	p, l := s.p, s.listener
	behind := &listener{Listener: l.Listener, p: p, inner: &inner{route: r, ids: &sync.Map{}}}
	if s.swap != nil {
		behind.inner.client = s.swap.swapClient
	}
	c, err := p.admitInner(arrival{listener: behind, brokerID: id, name: l.Address, cert: s.cert})
	if err != nil {
		return nil, err
	}
	return eventloop.Adopt(c, l.Address, nil)
}

// admitInner starts a session, whatever the limit on connections, and returns its client's end.
func (p *Proxy) admitInner(a arrival) (net.Conn, error) {
	if p.draining.Load() || p.ctx.Err() != nil {
		return nil, errEnded
	}
	near, far, err := p.innerEnds(&a)
	if err != nil {
		return nil, err
	}
	c, err := eventloop.Adopt(far, a.name, nil)
	if err != nil {
		near.Close()
		return nil, err
	}
	p.admit()
	p.place(c, a)
	return near, nil
}

// innerEnds returns the client's and the session's end of a connection. Lockstep's own clients get a pipe, because all that the
// mirror copies passes here. A second session gets a socket pair, which keeps no memory while it is idle. There may be
// one for each of thousands of clients.
func (p *Proxy) innerEnds(a *arrival) (near, far net.Conn, err error) {
	if a.upstream == nil { // a second session
		return p.pair()
	}
	near, far = pipe.New()
	a.own = transit.Wrap(near)
	return a.own, far, nil
}

// tellProgress lets a client in this process know that its broker is sending. It gets no byte of an answer that is buffered
// until the last has come, and would take a slow link for a silent broker.
func (s *session) tellProgress() {
	if s.own != nil {
		s.own.Received()
	}
}
