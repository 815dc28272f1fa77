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
	route *route
	ids   *sync.Map // broker ids, by the addresses that the listener's clients were given
	level priority.Level
	// client is set only if the listener's client is another session of this proxy, which relays an outside client's requests
	// (dialThrough). If that outside client's login is swapped, this field holds its user.
	client *swapClient
}

func (in *inProcess) advertise(id int32, host string, port int32) (string, int32, bool) {
	in.ids.Store(net.JoinHostPort(host, strconv.Itoa(int(port))), id)
	return host, port, true
}

// hasMemoryPriority reports whether the session may take memory without waiting for the proxy's memory limit. That is so if its client is
// the mirror, copying partitions that zero_loss protects.
//
// Other clients' responses are held in memory until the mirror has copied their records. So the mirror must not wait for that memory, nor
// for memory that copying a backlog has used up. The session's use of memory is still bounded: it has one request at a time, and the mirror
// limits the size of the response.
func (s *session) hasMemoryPriority() bool {
	return s.listener != nil && s.listener.inProcess != nil && s.listener.inProcess.level == priority.Protected
}

// DialFunc is a function that opens a network connection, like net.Dialer.DialContext. Lockstep's own Kafka clients use one to connect
// through the proxy.
type DialFunc = func(ctx context.Context, network, addr string) (net.Conn, error)

// Dialer returns a function with which Lockstep's own clients connect to the destination's brokers through the proxy. They then see
// mirrored topics as any client does. Dialer needs Options.View.
//
// The connection from such a client to the proxy is plaintext. settings configures TLS from the proxy to the broker, and nil means
// plaintext. Outside clients must never get Lockstep's own rights (W14). But no other process can use this dialer, so settings may contain
// Lockstep's own certificate.
func (p *Proxy) Dialer(settings func(addr string) *tls.Config) DialFunc {
	return p.dialer(p.destination.cluster, clusterLedger{view: p.view, handlers: p.handlers}, settings)
}

// SourceDialer returns a function with which Lockstep's own clients connect to the source's brokers through the proxy. They then see the
// source's mirrored topics as any client does. The source must have a ledger. The argument is the same as for [Proxy.Dialer].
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

// dialThrough opens a connection to a new session within this proxy, which takes the broker's place and relays to the real broker. Each
// request then passes two request handlers, whereas one session can have only one.
//
// A front needs two handlers when clients return to a cluster that has mirrored topics. One translates the offsets of those topics. The
// other raises the leader epochs above those that the clients have seen elsewhere.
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

// inProcessConn returns both ends of a new connection within this process: the client's end, and the end that the proxy serves.
//
// Lockstep's own clients get an in-memory pipe, which is fast, because everything that the mirror copies passes through their connections.
// If the proxy relays an outside client's connection to itself (dialThrough), it uses a socket pair instead. There may be thousands of such
// connections, and a socket pair uses no memory while it is idle.
func (p *Proxy) inProcessConn(a *acceptedConn) (near, far net.Conn, err error) {
	if a.upstream == nil { // the connection joins two sessions (dialThrough)
		return p.socketPair()
	}
	near, far = pipe.New()
	a.own = transit.Wrap(near)
	return a.own, far, nil
}

// reportProgress notifies the session's client that bytes are arriving from the broker, if that client is Lockstep itself. The client gets
// no byte of a buffered response until the whole response has arrived. Without this signal, it could not distinguish a slow link from a
// silent broker.
func (s *session) reportProgress() {
	if s.own != nil {
		s.own.Received()
	}
}
