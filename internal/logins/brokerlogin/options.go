package brokerlogin

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf"
	"github.com/lockstep-kafka/lockstep/internal/kafka/clientid"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/network"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
)

// Security holds the TLS and SASL settings for connections to a cluster.
type Security struct {
	TLS  *tlsconf.Client // nil: plaintext
	SASL sasl.Mechanism  // nil: none
}

// NewSecurity builds a cluster's TLS and SASL settings, and reads the files that they refer to.
func NewSecurity(what string, t config.TLS, s config.SASL) (Security, error) {
	tc, err := t.Client(what)
	if err != nil {
		return Security{}, err
	}
	m, err := Mechanism(s)
	if err != nil {
		return Security{}, err
	}
	if m != nil {
		m = newLoginThrottle(m, loginsAtOnce, loginTimeout)
	}
	return Security{TLS: tc, SASL: m}, nil
}

// dialTimeout limits the TCP connect and the TLS handshake together.
const dialTimeout = 10 * time.Second

// dial opens a connection with the TLS settings as they are now.
func (s Security) dial(ctx context.Context, on network.Net, addr string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	c, err := on.DialContext(ctx, "tcp", addr)
	if err != nil {
		return nil, err
	}
	c = transit.Wrap(c)
	if s.TLS == nil {
		return c, nil
	}
	secured := tls.Client(c, s.TLS.Config(addr))
	if err := secured.HandshakeContext(ctx); err != nil {
		_ = c.Close()
		return nil, kconn.WrapHandshakeError(err)
	}
	return secured, nil
}

// TLSFor returns a function that gives the current TLS settings for an address, or nil for plaintext.
func (s Security) TLSFor() func(addr string) *tls.Config {
	if s.TLS == nil {
		return nil
	}
	return s.TLS.Config
}

// Options returns the options of a kgo client for a cluster.
func Options(on network.Net, bootstrap []string, sec Security) []kgo.Opt {
	opts := []kgo.Opt{
		kgo.SeedBrokers(bootstrap...), kgo.ClientID(clientid.Main),
		// kgo sends requests to the leaders in its metadata cache. With kgo's default minimum age of 5 s, new leaders and topics would be
		// noticed too late.
		kgo.MetadataMinAge(100 * time.Millisecond),
		// Many of these clients live for a moment. Each would otherwise ask for a subscription, and push metrics when it closes (KIP-714).
		kgo.DisableClientMetrics(),
		kgo.MaxVersions(kconn.ClientVersions()),
		kgo.Dialer(func(ctx context.Context, _, addr string) (net.Conn, error) { return sec.dial(ctx, on, addr) }),
	}
	if sec.SASL != nil {
		opts = append(opts, kgo.SASL(sec.SASL))
	}
	return slices.Clip(append(opts, transit.Options()...))
}

// Source returns the kgo client options and the security settings for a mirror's source.
func Source(on network.Net, s config.Source) ([]kgo.Opt, Security, error) {
	sec, err := NewSecurity("source "+strings.Join(s.Bootstrap, ","), s.TLS, s.SASL)
	if err != nil {
		return nil, Security{}, fmt.Errorf("source: %w", err)
	}
	return Options(on, s.Bootstrap, sec), sec, nil
}

// Destination returns the kgo client options and the security settings for the destination.
func Destination(on network.Net, d config.Destination) ([]kgo.Opt, Security, error) {
	sec, err := NewSecurity("destination", d.TLS, d.SASL)
	if err != nil {
		return nil, Security{}, fmt.Errorf("destination: %w", err)
	}
	return Options(on, d.Bootstrap, sec), sec, nil
}
