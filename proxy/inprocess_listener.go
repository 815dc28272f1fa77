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

// inProcess holds the settings of a listener without a port, which serves clients within the Lockstep process, such as the mirror. A switch
// never makes the requests of these clients wait. Responses give them the brokers' own addresses, because Kerberos and IAM logins sign
// those addresses.
type inProcess struct {
	route  *route
	ids    *sync.Map // broker ids, by the addresses that the listener's clients were given
	level  priority.Level
	client *swapClient // the user whose login is swapped, if this listener relays an outside client's connection (dialThrough)
}

func (in *inProcess) advertise(id int32, host string, port int32) (string, int32, bool) {
	in.ids.Store(net.JoinHostPort(host, strconv.Itoa(int(port))), id)
	return host, port, true
}

// hasMemoryPriority reports whether the session's client is the mirror, copying partitions that zero loss protects. Other clients'
// responses are held until that copy is made. So the session never waits for the proxy's memory, which backlogs or those same clients may
// have used up. Its use of memory is still bounded: it has one request at a time, and the mirror limits the size of the response.
func (s *session) hasMemoryPriority() bool {
	return s.listener != nil && s.listener.inProcess != nil && s.listener.inProcess.level == priority.Protected
}

// DialFunc is a function that opens a network connection, like net.Dialer.DialContext. Lockstep's own Kafka clients use one to connect
// through the proxy.
type DialFunc = func(ctx context.Context, network, addr string) (net.Conn, error)

// Dialer returns a function with which Lockstep's own clients connect to a broker of the destination, and see its mirrored topics as any
// client does. These clients use no TLS. The proxy uses TLS to the broker, unless settings is nil. No other process can reach these
// connections, so the settings may contain Lockstep's own certificate (W14). Dialer needs Options.View.
func (p *Proxy) Dialer(settings func(addr string) *tls.Config) DialFunc {
	return p.dialer(p.destination.cluster, clusterLedger{view: p.view, handlers: p.handlers}, settings)
}

// SourceDialer is like [Proxy.Dialer], for a source that has a ledger.
func (f *Front) SourceDialer(settings func(addr string) *tls.Config) DialFunc {
	return f.p.dialer(f.source.Load(), *f.sourceLedger, settings)
}

func (p *Proxy) dialer(c *cluster, at clusterLedger, settings func(addr string) *tls.Config) DialFunc {
	r := &route{cluster: c, handler: at.handlers}
	ids := &sync.Map{}
	var listeners [priority.Levels]*listener
	for level := range priority.Levels {
		listeners[level] = &listener{p: p, inProcess: &inProcess{route: r, ids: ids, level: level}}
	}
	return func(ctx context.Context, _, addr string) (net.Conn, error) {
		// No request may reach a cluster before its mirrored topics are known (H10).
		if err := at.view.WaitReady(ctx); err != nil {
			return nil, fmt.Errorf("connect to %s: %w", addr, err)
		}
		for !p.running.Load() {
			if p.ending.Load() || !backoff.Sleep(ctx, 5*time.Millisecond) {
				return nil, fmt.Errorf("connect to %s: %w", addr, errEnded)
			}
		}
		a := acceptedConn{listener: listeners[priority.Of(ctx)], brokerID: bootstrap, name: "Lockstep's own"}
		if id, ok := ids.Load(addr); ok {
			a.brokerID = id.(int32)
		}
		// The broker is dialled first, so that the caller gets the error if the dial fails.
		var err error
		a.upstream, err = p.dialAddr(ctx, settings, addr, true)
		if err != nil {
			return nil, err
		}
		c, err := p.admitInProcess(a)
		if err != nil {
			a.upstream.Discard()
		}
		return c, err
	}
}

// dialThrough connects the session to a second session of this proxy instead of a broker, so that each request passes two request handlers.
// A session can have only one handler. A front needs two when it must both translate mirrored topics and raise the leader epochs.
func (s *session) dialThrough(r *route, id int32) (eventloop.NetConn, error) {
	p, l := s.p, s.listener
	behind := &listener{Listener: l.Listener, p: p, inProcess: &inProcess{route: r, ids: &sync.Map{}}}
	if s.swap != nil {
		behind.inProcess.client = s.swap.swapClient
	}
	c, err := p.admitInProcess(acceptedConn{listener: behind, brokerID: id, name: l.Address, cert: s.cert})
	if err != nil {
		return nil, err
	}
	return eventloop.Adopt(c, l.Address, nil)
}

// admitInProcess starts a session for a client in this process, regardless of the limit on connections. It returns the client's end of the
// connection.
func (p *Proxy) admitInProcess(a acceptedConn) (net.Conn, error) {
	if p.draining.Load() || p.ctx.Err() != nil {
		return nil, errEnded
	}
	near, far, err := p.inProcessConn(&a)
	if err != nil {
		return nil, err
	}
	c, err := eventloop.Adopt(far, a.name, nil)
	if err != nil {
		near.Close()
		return nil, err
	}
	p.admit()
	p.assignToLoop(c, a)
	return near, nil
}

// inProcessConn returns the client's end and the session's end of a new connection within this process. Lockstep's own clients get an
// in-memory pipe, because everything that the mirror copies passes through their connections. A connection between two sessions
// (dialThrough) gets a socket pair, which uses no memory while it is idle. There may be thousands of those, one for each client.
func (p *Proxy) inProcessConn(a *acceptedConn) (near, far net.Conn, err error) {
	if a.upstream == nil { // the connection joins two sessions (dialThrough)
		return p.socketPair()
	}
	near, far = pipe.New()
	a.own = transit.Wrap(near)
	return a.own, far, nil
}

// reportProgress signals to a client in this process that its broker is sending. The client gets no byte of a buffered response until the
// whole response has arrived, and would otherwise take a slow link for a silent broker.
func (s *session) reportProgress() {
	if s.own != nil {
		s.own.Received()
	}
}
