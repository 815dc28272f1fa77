package proxy

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/proxy/internal/eventloop"
)

// dialTimeout limits the time for connecting to one broker address. Limits.HandshakeTimeout limits all tries for one client together.
//
// If no other address is left to try, the TLS handshake may exceed dialTimeout. A broker's handshakes are slow when many clients arrive at
// once, and starting again would only add to its load.
const dialTimeout = 3 * time.Second

// dialBroker connects to broker id at its current address. For id -1 it tries every bootstrap address and then every
// known broker. If a broker is down, it fails after one refresh of the topology rather than at the end of ctx.
func (p *Proxy) dialBroker(ctx context.Context, to *cluster, f *listener, client *x509.Certificate, id int32) (eventloop.NetConn, error) {
	settings, err := f.brokerTLS(to, client)
	if err != nil {
		return nil, err
	}
	var errs error
	try := func(addr string, last bool) eventloop.NetConn {
		// Above max.connections, the broker doesn't begin the TLS handshake.
		silent := time.AfterFunc(unansweredAfter, func() { p.unanswered.Add(1) })
		c, err := p.dialAddr(ctx, settings, f.At[to.side].address(addr), last)
		silent.Stop()
		if err != nil {
			p.m.dialFailures.Inc()
			p.unanswered.Add(1)
			errs = errors.Join(errs, err)
		}
		return c
	}
	if id < 0 {
		first := int(to.nextSeed.Add(1)) % len(to.bootstrap)
		addrs := slices.Concat(to.bootstrap[first:], to.bootstrap[:first])
		for _, addr := range to.topology.addresses() {
			if !slices.Contains(to.bootstrap, addr) {
				addrs = append(addrs, addr)
			}
		}
		for i, addr := range addrs {
			if c := try(addr, i == len(addrs)-1); c != nil {
				return c, nil
			}
		}
		return nil, fmt.Errorf("no broker of %s could be reached: %w", to.topology.name, errs)
	}
	addr, err := to.topology.address(ctx, id)
	if err == nil {
		err = f.At[to.side].checkUniqueAddress(to.topology, id, addr)
	}
	if err != nil {
		return nil, err
	}
	for {
		if c := try(addr, true); c != nil {
			return c, nil
		}
		// The broker may have a new address. If it doesn't, the dial must fail now, so that the client can try other brokers.
		refreshCtx, end := context.WithTimeout(ctx, to.topology.brokerWait)
		to.topology.awaitRefresh(refreshCtx)
		end()
		moved, ok := to.topology.knownAddress(id)
		if !ok || moved == addr {
			return nil, fmt.Errorf("broker %d could not be reached: %w", id, errs)
		}
		addr, errs = moved, nil
	}
}

func (p *Proxy) dialAddr(ctx context.Context, settings func(addr string) *tls.Config, addr string, last bool) (eventloop.NetConn, error) {
	brief, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	c, err := p.dial(brief, "tcp", addr)
	if err != nil {
		return nil, err
	}
	if settings == nil {
		return eventloop.Adopt(c, addr, nil)
	}
	if !last {
		ctx = brief
	}
	pipe := eventloop.NewTLSPipe(c, nil)
	tc := tls.Client(pipe, settings(addr))
	if err := p.handshakes.Run(ctx, tc, pipe); err != nil {
		c.Close() // the connection is of no use without TLS
		return nil, fmt.Errorf("TLS to %s: %w", addr, err)
	}
	return eventloop.AdoptTLS(tc, pipe, addr)
}

// dial connects the session to its broker, on a separate goroutine.
func (s *session) dial() {
	s.route = s.nextRoute()
	if s.route == nil {
		return
	}
	to := s.route.cluster
	through := s.route.through
	id := s.brokerID
	// The session ends if the certificate that the proxy presents to the broker is replaced by one with a different subject
	// (recheckCertificates). The subjects are remembered before the TLS handshake, so that a replacement during the handshake counts too.
	s.certs.brokerSubjects = s.presentedSubjects(to)
	ctx, cancel := context.WithTimeout(s.p.ctx, s.p.limits().HandshakeTimeout)
	s.dialing = cancel
	s.p.wg.Go(func() {
		defer cancel()
		if f := s.front; f != nil && f.lacksBroker(ctx, to, id) {
			id = bootstrap
		}
		var up eventloop.NetConn
		var err error
		if through != nil {
			up, err = s.dialThrough(through, id)
		} else {
			up, err = s.p.dialBroker(ctx, to, s.listener, s.cert, id)
		}
		if !s.l.Post(func() { s.dialled(up, id, err) }) && up != nil {
			up.Discard()
		}
	})
}

// dialled receives the result of dial on the event loop, and attaches the broker connection to the session.
func (s *session) dialled(up eventloop.NetConn, id int32, err error) {
	s.enter()
	defer s.leave()
	s.dialing = nil
	// If the dial fails during a switch, the client waits for the switch's outcome. It should not get errors from a cluster that may be
	// lost.
	s.frontState.newcomerWaited = s.frontState.newcomerWaited && err == nil
	if s.closed || s.nextRoute() != s.route {
		if up != nil {
			up.Discard()
		}
		return
	}
	if err != nil {
		s.close(ReasonConnectFailed, err)
		return
	}
	if err := up.Attach(s.l.Loop, s, s.p.m.upstreamIn, s.p.m.upstreamOut); err != nil {
		s.close(ReasonInternal, err)
		return
	}
	s.upstream = up
	s.brokerHeard = false
	s.awaitFirstResponse()
	s.beginSampling()
	s.startLoginTimeout()
	s.beginScreening()
	if f := s.front; f != nil {
		f.stats.routed.Add(1)
	}
	if id != s.brokerID {
		s.drainWhenBrokerExists(s.brokerID)
		s.brokerID = id
	}
	s.lastActive = time.Now()
	s.log.Debug("connected to a broker", "address", up.Remote())
}
