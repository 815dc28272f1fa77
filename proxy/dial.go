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

// dialTimeout is for one address; HandshakeTimeout bounds all tries of a client. At the last address, TLS may take all
// the time that is left: a broker is slow when many clients arrive at once, and beginning again would only add to that.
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
		c, err := p.dialAddr(ctx, settings, f.At[to.side].address(addr), last)
		if err != nil {
			p.m.dialFailures.Inc()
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
		err = f.At[to.side].tellsApart(to.topology, id, addr)
	}
	if err != nil {
		return nil, err
	}
	for {
		if c := try(addr, true); c != nil {
			return c, nil
		}
		// The broker may have moved. If it has not, the client must learn of the failure now, so that it can try other
		// brokers.
		look, end := context.WithTimeout(ctx, to.topology.gap)
		to.topology.nextLook(look)
		end()
		moved, ok := to.topology.known(id)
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
		c.Close() // can't be used
		return nil, fmt.Errorf("TLS to %s: %w", addr, err)
	}
	return eventloop.AdoptTLS(tc, pipe, addr)
}

// dial connects to the broker on a goroutine of its own.
func (s *session) dial() {
	s.route = s.nextRoute()
	if s.route == nil {
		return
	}
	to := s.route.cluster
	through := s.route.through
	id := s.brokerID
	s.certs.shown = s.subjectsShown(to) // before the handshake, so that a change in between is noticed
	ctx, cancel := context.WithTimeout(s.p.ctx, s.p.limits().HandshakeTimeout)
	s.dialing = cancel
	s.p.wg.Go(func() {
		defer cancel()
		if f := s.front; f != nil && f.lacks(ctx, to, id) {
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

func (s *session) dialled(up eventloop.NetConn, id int32, err error) {
	s.enter()
	defer s.leave()
	s.dialing = nil
	// Behind a fence, the client waits for the decision rather than fail with a cluster that may be lost.
	s.visit.impatient = s.visit.impatient && err == nil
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
	s.beginHearing()
	s.limitLogin()
	s.beginScreening()
	if f := s.front; f != nil {
		f.tally.routed.Add(1)
	}
	if id != s.brokerID {
		s.watchStandIn(s.brokerID)
		s.brokerID = id
	}
	s.active = time.Now()
	s.log.Debug("connected to a broker", "address", up.Remote())
}
