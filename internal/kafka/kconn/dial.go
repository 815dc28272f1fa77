package kconn

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl"

	"github.com/lockstep-kafka/lockstep/internal/kafka/clientid"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
)

// LockstepFeature is the feature key that Lockstep's proxy adds to ApiVersions responses. Brokers never send it, so a mirror can
// distinguish a proxy from a broker (H18).
const LockstepFeature = "lockstep.proxy"

// Dialer opens connections to the brokers of one cluster, and holds their settings, such as TLS, SASL and timeouts. Its fields must not
// change after the first Dial.
type Dialer struct {
	// TLS returns the settings for the next connection to addr. If it is nil, connections are plaintext.
	TLS  func(addr string) *tls.Config
	SASL []sasl.Mechanism // the first mechanism that the broker offers is used; empty: no login

	ClientID        string
	SoftwareName    string // for the broker's metrics (KIP-511)
	SoftwareVersion string

	DialTimeout    time.Duration // for TCP, TLS, ApiVersions and SASL together; default 10 s
	RequestTimeout time.Duration // default 30 s; the time spent transferring bytes doesn't count
	SocketBuffer   int           // SO_RCVBUF and SO_SNDBUF in bytes; 0: the system's choice
	MaxFrame       int32         // largest response accepted, in bytes; default 100 MiB
	Pool           *Pool         // provides the response buffers; dialers may share it

	// UnansweredClients counts the proxy's connections that have ended before a broker's first response, and may be nil. The dialer's users
	// hold fewer connections if the cause is a broker's limit (package connlimit).
	UnansweredClients func() uint64

	// DialFunc replaces net.Dialer.DialContext in tests.
	DialFunc func(ctx context.Context, network, addr string) (net.Conn, error)
}

// Init fills in defaults; Dial must not be called before it.
func (d *Dialer) Init() *Dialer {
	if d.DialTimeout <= 0 {
		d.DialTimeout = 10 * time.Second
	}
	if d.RequestTimeout <= 0 {
		d.RequestTimeout = 30 * time.Second
	}
	if d.MaxFrame <= 0 {
		d.MaxFrame = 100 << 20
	}
	if d.Pool == nil {
		d.Pool = &Pool{}
	}
	if d.ClientID == "" {
		d.ClientID = clientid.Main
	}
	if d.SoftwareName == "" {
		d.SoftwareName = "lockstep"
	}
	if d.SoftwareVersion == "" {
		d.SoftwareVersion = "dev"
	}
	if d.DialFunc == nil {
		d.DialFunc = (&net.Dialer{}).DialContext
	}
	return d
}

// featuresVersion is the first version of ApiVersions that lists the broker's features. Older brokers would refuse a newer version, which
// costs a second request.
const featuresVersion = 3

// Dial connects to a broker, requests its API versions, and authenticates. If the cause of a failure is known, the error wraps one of this
// package's sentinel errors.
func (d *Dialer) Dial(ctx context.Context, addr string) (*Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, d.DialTimeout)
	defer cancel()
	c, err := d.open(ctx, addr)
	if err != nil {
		return nil, fmt.Errorf("connect to %s: %w", addr, err)
	}
	err = c.apiVersions(ctx, featuresVersion)
	if errors.Is(err, ErrClosed) && ctx.Err() == nil {
		// Some brokers close the connection if they don't support the request's version. So connect again, and use version 0.
		c, err = d.open(ctx, addr)
		if err == nil {
			err = c.oldestAPIVersions(ctx)
		}
	}
	if err == nil {
		err = c.authenticate(ctx)
	}
	if err != nil {
		if c != nil {
			c.Close()
		}
		return nil, fmt.Errorf("connect to %s: %w", addr, err)
	}
	return c, nil
}

func (d *Dialer) open(ctx context.Context, addr string) (*Conn, error) {
	nc, err := d.DialFunc(ctx, "tcp", addr)
	if err != nil {
		return nil, classify(err)
	}
	if t, ok := nc.(*net.TCPConn); ok {
		_ = t.SetNoDelay(true)
		if d.SocketBuffer > 0 {
			_ = t.SetReadBuffer(d.SocketBuffer)
			_ = t.SetWriteBuffer(d.SocketBuffer)
		}
	}
	if d.TLS == nil {
		nc = newSocket(nc)
	}
	link := transit.Wrap(nc)
	nc = link
	if d.TLS != nil {
		tc := tls.Client(nc, d.TLS(addr))
		if err := tc.HandshakeContext(ctx); err != nil {
			nc.Close()
			if errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) {
				return nil, fmt.Errorf("%w: closed during the TLS handshake, as a plaintext port does: %w", ErrTLSMismatch, err)
			}
			return nil, classify(err)
		}
		nc = tc
	}
	return &Conn{d: d, addr: addr, nc: nc, link: link}, nil
}

// apiVersions sends an ApiVersions request of version v, and stores the result in c. If the broker responds with UNSUPPORTED_VERSION, in a
// v0 body, apiVersions repeats the request at version 0.
func (c *Conn) apiVersions(ctx context.Context, v int16) error {
	req := kmsg.NewPtrApiVersionsRequest()
	req.Version = v
	req.ClientSoftwareName = c.d.SoftwareName
	req.ClientSoftwareVersion = c.d.SoftwareVersion
	buf, err := c.roundTrip(ctx, req.Key(), v, net.Buffers{req.AppendTo(nil)}, 0)
	if err != nil {
		return err
	}
	defer buf.Release()
	body := append([]byte(nil), buf.Bytes()...)
	if v > 0 && saysUnsupportedVersion(body) {
		return c.apiVersions(ctx, 0)
	}
	resp := kmsg.NewPtrApiVersionsResponse()
	resp.Version = v
	if err := resp.ReadFrom(body); err != nil {
		c.Close()
		return fmt.Errorf("%w: ApiVersions from %s: %w", ErrBadResponse, c.addr, err)
	}
	if err := kerr.ErrorForCode(resp.ErrorCode); err != nil {
		c.Close()
		return fmt.Errorf("ApiVersions from %s: %w", c.addr, err)
	}
	if len(resp.ApiKeys) == 0 {
		c.Close()
		return fmt.Errorf("%w: ApiVersions from %s names no API", ErrBadResponse, c.addr)
	}
	c.versions = make(map[int16]Range, len(resp.ApiKeys))
	for _, k := range resp.ApiKeys {
		c.versions[k.ApiKey] = Range{k.MinVersion, k.MaxVersion}
	}
	for _, f := range resp.SupportedFeatures {
		if c.features == nil {
			c.features = map[string]Range{}
		}
		c.features[f.Name] = Range{f.MinVersion, f.MaxVersion}
	}
	return nil
}

// oldestAPIVersions is like apiVersions, for a broker that has closed an earlier connection. It begins with version 0. The broker may have
// closed that connection for another reason, such as a restart, so its features are requested too if it can list them.
func (c *Conn) oldestAPIVersions(ctx context.Context) error {
	err := c.apiVersions(ctx, 0)
	switch {
	case errors.Is(err, ErrClosed) && c.d.TLS == nil:
		return fmt.Errorf("%w (a port that wants TLS does this too)", err)
	case err != nil:
		return err
	case c.versions[int16(kmsg.ApiVersions)].Max < featuresVersion:
		return nil
	}
	return c.apiVersions(ctx, featuresVersion)
}

// saysUnsupportedVersion reports whether an ApiVersions response has the error code UNSUPPORTED_VERSION. In every version,
// the code is the body's first two bytes.
func saysUnsupportedVersion(body []byte) bool {
	return len(body) >= 2 && body[0] == 0 && body[1] == byte(kerr.UnsupportedVersion.Code)
}
