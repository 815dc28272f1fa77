package usercheck

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/clientid"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/network"
)

const dialLimit = 3 * time.Second

// route holds the settings, such as the port and TLS, with which Lockstep connects one listener's clients to one cluster's brokers. Test
// logins use these settings to connect in the same way. Lockstep's own certificate is never presented, neither for real clients nor in
// tests.
type route struct {
	needs.Route
	side       epoch.Side
	listener   int
	bootstrap  []string
	dialer     *kconn.Dialer
	protection tlsconf.Protection
	// safe is true if a client's password is at least as well protected on this route as between the client and Lockstep.
	safe bool

	brokers     atomic.Pointer[[]string] // the brokers' addresses, as the last tryPort found them
	lastReached atomic.Pointer[string]   // the last address to which a connection succeeded
}

func (p *Checker) newRoute(listener int, side epoch.Side) (*route, error) {
	l := &p.o.Config.Listeners[listener]
	c := p.o.Config.LoginClusters()[side]
	w := &route{
		Route: needs.Route{Swap: l.Swaps(c), Port: l.At[c.Name].Port, TLS: c.TLS.Enabled && !l.At[c.Name].Plaintext},
		side:  side, listener: listener, bootstrap: c.Bootstrap, safe: !l.TLS.Enabled,
		dialer: (&kconn.Dialer{ClientID: clientid.Proxy, DialFunc: p.o.Dial, DialTimeout: dialLimit, MaxFrame: 1 << 20}).Init(),
	}
	if !w.TLS {
		return w, nil
	}
	files, err := c.TLS.WithCertificate(l.BrokerCertificate).Client(c.Name + ", for trials of " + l.Address)
	if err != nil {
		return nil, err
	}
	p.Files = append(p.Files, files)
	w.dialer.TLS = files.Config
	w.protection = tlsconf.ProtectionOf(files.Config, c.Bootstrap[0])
	w.safe = w.safe || w.protection == tlsconf.Verified
	if shown := files.Config(c.Bootstrap[0]).Certificates; len(shown) == 1 && shown[0].Leaf != nil {
		w.Subject = tlsconf.Subject(shown[0].Leaf)
	}
	issuer, err := l.Issuer(&tlsconf.OwnNames{})
	if issuer == nil {
		return w, err
	}
	nobody, err := PlaceholderCertificate()
	p.Files = append(p.Files, issuer)
	w.Identity = true
	w.dialer.TLS = func(addr string) *tls.Config {
		cfg := files.Config(addr).Clone()
		cfg.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			cert, err := issuer.Issue(nobody)
			if err != nil {
				err = fmt.Errorf("%w: %w", kconn.ErrCertificate, err)
			}
			return cert, err
		}
		cfg.ClientSessionCache = nil
		return cfg
	}
	return w, err
}

// PlaceholderCertificate returns a stand-in for a client's certificate, to test client_identity. Its subject is random, so it matches no
// user.
func PlaceholderCertificate() (*x509.Certificate, error) {
	name := pkix.Name{CommonName: "lockstep-check-" + rand.Text()[:8]}
	subject, err := asn1.Marshal(name.ToRDNSequence())
	return &x509.Certificate{Subject: name, RawSubject: subject, NotAfter: time.Now().AddDate(100, 0, 0)}, err
}

// dial connects to one broker, and shortens the messages of the most common errors.
func (w *route) dial(ctx context.Context, addr string) (*kconn.Conn, error) {
	c, err := w.dialer.Dial(ctx, addr)
	for _, cause := range []error{kconn.ErrRefused, kconn.ErrUnreachable, kconn.ErrTimeout} {
		if errors.Is(err, cause) {
			return nil, fmt.Errorf("%s: %w", addr, cause)
		}
	}
	return c, err
}

// connect connects to any broker. It begins with the address that last worked, so that one dead address does not slow down every test.
func (w *route) connect(ctx context.Context) (c *kconn.Conn, err error) {
	addrs, first := w.bootstrap, 0
	if more := w.brokers.Load(); more != nil {
		addrs = slices.Concat(addrs, *more)
	}
	if last := w.lastReached.Load(); last != nil {
		first = max(slices.Index(addrs, *last), 0)
	}
	for _, addr := range slices.Concat(addrs[first:], addrs[:first]) {
		c, err = w.dial(ctx, network.WithPort(addr, w.Port))
		if err == nil {
			w.lastReached.Store(&addr)
			break
		}
	}
	return c, err
}

func (w *route) probe(ctx context.Context, addr string) error {
	c, err := w.dial(ctx, addr)
	if err == nil {
		_ = c.Close() // the probe has already succeeded
	}
	return err
}

// tryPort tests whether each broker accepts connections on the route's port. If a broker doesn't respond to Lockstep's own client either,
// the broker is down. Such a broker is ignored, because its failure shows nothing about the port.
func (w *route) tryPort(ctx context.Context, own *kgo.Client) result {
	meta, err := ask.Topics(ctx, own)
	if err != nil {
		return pending(err)
	}
	var addrs []string
	for _, b := range meta.Brokers {
		addr := net.JoinHostPort(b.Host, strconv.Itoa(w.Port))
		if i := slices.Index(addrs, addr); i >= 0 {
			return failed(fmt.Errorf("brokers %d and %d share a host", meta.Brokers[i].NodeID, b.NodeID))
		}
		addrs = append(addrs, addr)
	}
	w.brokers.Store(&addrs)
	results := make([]result, len(addrs))
	var wg sync.WaitGroup
	for i, b := range meta.Brokers {
		wg.Go(func() {
			var probeErr error
			for range 2 { // try twice, because a broker may start between the probe and the ApiVersions request
				probeErr = w.probe(ctx, addrs[i])
				if probeErr == nil {
					results[i].state = needs.Accepted
					return
				}
				if _, err := ask.Versions().RequestWith(ctx, own.Broker(int(b.NodeID))); err != nil {
					return
				}
			}
			results[i] = failed(probeErr)
		})
	}
	wg.Wait()
	return firstOf(results, needs.Failed, needs.Accepted)
}
