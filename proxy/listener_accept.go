package proxy

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"syscall"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/network/transit"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/eventloop"
)

// arrival is a client on its way from the listener to a session.
type arrival struct {
	listener *listener
	brokerID int32             // bootstrap: any
	name     string            // its address in logs; behind a load balancer that of the PROXY header
	ip       netip.Addr        // the client's address, once admitIP has counted it
	cert     *x509.Certificate // see listener.verified
	certs    certificates
	upstream eventloop.NetConn // to its broker, if that was dialled first
	own      *transit.Conn     // the client's end, if that is Lockstep itself
}

// accept counts a new connection and hands it to a loop. If the listener expects a PROXY header or TLS, a goroutine
// handles those first.
func (p *Proxy) accept(ctx context.Context, c net.Conn, f *listener, brokerID int32) {
	a := arrival{listener: f, brokerID: brokerID, name: c.RemoteAddr().String()}
	if limit, ok := p.admit(); !ok {
		p.refuse(ctx, c, a, ReasonMaxConnections, overLimit(ReasonMaxConnections, limit))
		return
	}
	if f.TLS != nil || f.ProxyProtocol != ProxyOff {
		p.wg.Go(func() { p.greet(ctx, c, a) })
		return
	}
	client, reason, err := p.meet(ctx, c, &a)
	if err != nil {
		p.refuse(ctx, c, a, reason, err)
		return
	}
	p.place(client, a)
}

func overLimit(reason CloseReason, limit int) error {
	return fmt.Errorf("above limits.%s (%d): raise it, or find out who connects so often", reason, limit)
}

// place hands a client to the loop with the fewest connections.
func (p *Proxy) place(c eventloop.NetConn, a arrival) {
	l := p.engine.next()
	if !l.Post(func() { p.newSession(l, c, a) }) {
		c.Discard()
		if a.upstream != nil {
			a.upstream.Discard()
		}
		p.countOut(a.ip)
		p.sessionClosed(ReasonDraining)
	}
}

// greet runs meet until the handshake timeout or the end of ctx, and then places or refuses the client.
func (p *Proxy) greet(ctx context.Context, c net.Conn, a arrival) {
	if err := c.SetDeadline(time.Now().Add(p.limits().HandshakeTimeout)); err != nil {
		p.refuse(ctx, c, a, ReasonInternal, err)
		return
	}
	stop := context.AfterFunc(ctx, func() { _ = c.SetDeadline(time.Unix(1, 0)) }) // fails on a closed one only
	client, reason, err := p.meet(ctx, c, &a)
	stop()
	if err == nil {
		p.place(client, a)
		return
	}
	switch {
	case ctx.Err() != nil:
		reason = ReasonDraining
	case errors.Is(err, os.ErrDeadlineExceeded):
		reason = ReasonHandshakeTimeout
	}
	p.refuse(ctx, c, a, reason, err)
}

// meet reads the PROXY header, checks the limit per address and does the TLS handshake.
func (p *Proxy) meet(ctx context.Context, c net.Conn, a *arrival) (eventloop.NetConn, CloseReason, error) {
	f := a.listener
	peer := c.RemoteAddr()
	var early []byte
	if f.ProxyProtocol != ProxyOff {
		src, rest, err := readProxyHeader(c, f.ProxyProtocol)
		switch {
		case errors.Is(err, errProxyHeader):
			return nil, ReasonBadProxyHeader, err
		case err != nil:
			return nil, ReasonClientEOF, err
		case src != nil:
			a.name = src.String()
			peer = src
		}
		early = rest
	}
	a.ip = ipOf(peer)
	if limit, ok := p.admitIP(a.ip); !ok {
		return nil, ReasonMaxConnectionsPerIP, overLimit(ReasonMaxConnectionsPerIP, limit)
	}
	if f.TLS == nil {
		sc, err := eventloop.Adopt(c, a.name, early)
		if err != nil {
			return nil, ReasonInternal, err
		}
		return sc, 0, nil
	}
	own := f.TLS()
	settings := own
	if f.names != nil {
		settings = f.names.with(own)
	}
	pipe := eventloop.NewTLSPipe(c, early)
	tc := tls.Server(pipe, settings)
	if err := p.handshakes.Run(ctx, tc, pipe); err != nil {
		if pipe.Refused != nil {
			err = pipe.Refused
		}
		return nil, handshakeReason(err), err
	}
	if f.names != nil {
		a.brokerID, _ = f.names.brokerID(tc.ConnectionState().ServerName) // checked in the handshake
	}
	a.cert = f.verified(tc)
	a.certs = certificatesOf(tc, own)
	client, err := eventloop.AdoptTLS(tc, pipe, a.name)
	if err != nil {
		return nil, ReasonInternal, err
	}
	return client, 0, nil
}

// handshakeReason sorts the errors of a client's TLS handshake.
func handshakeReason(err error) CloseReason {
	var record tls.RecordHeaderError
	switch {
	case errors.Is(err, errUnknownSNI):
		return ReasonUnknownSNI
	case errors.As(err, &record):
		head := record.RecordHeader[:]
		switch _, _, frameErr := protocol.ReadFrameSize(head, minRequest, 0); {
		case errors.Is(frameErr, protocol.ErrLooksLikeHTTP):
			return ReasonLooksLikeHTTP
		case errors.Is(frameErr, protocol.ErrLooksLikeProxy):
			return ReasonBadProxyHeader
		case !errors.Is(frameErr, protocol.ErrLooksLikeTLS):
			return ReasonLooksLikePlaintext
		}
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF), errors.Is(err, syscall.ECONNRESET):
		return ReasonClientEOF
	}
	return ReasonTLSHandshake
}

// refuse ends a connection that never became a session.
func (p *Proxy) refuse(ctx context.Context, c net.Conn, a arrival, reason CloseReason, err error) {
	p.sessionClosed(reason)
	defer p.countOut(a.ip)
	level, skipped := p.logged[reason].level(reason, time.Now())
	p.log.Log(ctx, level, "client refused", "conn", a.name, "reason", reason.String(), "err", err, "more_like_it", skipped)
	if tcp, ok := c.(*net.TCPConn); ok && (reason == ReasonTLSHandshake || reason == ReasonUnknownSNI) {
		// An alert is on its way. A close with unread bytes is a reset, which may
		// destroy it.
		if tcp.CloseWrite() == nil && tcp.SetReadDeadline(time.Now().Add(time.Second)) == nil {
			_, _ = io.CopyN(io.Discard, tcp, 64<<10) // until the client closes or the deadline passes
		}
	}
	c.Close() // refused anyway
}
