package proxy

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/proxy/internal/eventloop"
)

// dialTimeout is for one address; HandshakeTimeout bounds all tries of a client.
const dialTimeout = 3 * time.Second

// dialBroker connects to broker id at its current address. For id -1 it tries every bootstrap address and then every
// known broker. If a broker is down, it fails after one refresh of the topology rather than at the end of ctx.
func (p *Proxy) dialBroker(ctx context.Context, f *frontend, id int32) (eventloop.NetConn, error) {
	var errs error
	try := func(addr string) eventloop.NetConn {
		c, err := p.dialAddr(ctx, f, addr)
		if err != nil {
			p.m.dialFailures.Inc()
			errs = errors.Join(errs, err)
		}
		return c
	}
	if id < 0 {
		n := len(p.bootstrap)
		first := int(p.nextSeed.Add(1)) % n
		for i := range n {
			if c := try(p.bootstrap[(first+i)%n]); c != nil {
				return c, nil
			}
		}
		for _, addr := range p.topology.addresses() {
			if slices.Contains(p.bootstrap, addr) {
				continue
			}
			if c := try(addr); c != nil {
				return c, nil
			}
		}
		return nil, fmt.Errorf("no broker of the destination could be reached: %w", errs)
	}
	addr, err := p.topology.address(ctx, id)
	if err != nil {
		return nil, err
	}
	for {
		if c := try(addr); c != nil {
			return c, nil
		}
		// The broker may have moved. If it has not, the client must learn of the failure now, so that it can try other
		// brokers.
		look, end := context.WithTimeout(ctx, p.topology.gap)
		p.topology.nextLook(look)
		end()
		moved, ok := p.topology.known(id)
		if !ok || moved == addr {
			return nil, fmt.Errorf("broker %d could not be reached: %w", id, errs)
		}
		addr, errs = moved, nil
	}
}

func (p *Proxy) dialAddr(ctx context.Context, f *frontend, addr string) (eventloop.NetConn, error) {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	c, err := p.dial(ctx, "tcp", addr)
	if err != nil {
		return nil, err
	}
	settings := p.tls
	if f.BrokerTLS != nil {
		settings = f.BrokerTLS
	}
	if settings == nil {
		return eventloop.Adopt(c, addr, nil)
	}
	pipe := eventloop.NewTLSPipe(c, nil)
	tc := tls.Client(pipe, settings(addr))
	if err := tc.HandshakeContext(ctx); err != nil {
		c.Close() // can't be used
		return nil, fmt.Errorf("TLS to %s: %w", addr, err)
	}
	return eventloop.AdoptTLS(tc, pipe, addr)
}
