package trylogin

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
	"github.com/lockstep-kafka/lockstep/internal/kafka/clientid"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// Trial describes a test of one client's login at the other cluster, to find out before a switch whether the login would work there. It
// identifies the login, and holds the addresses and TLS settings for the connection to that cluster.
type Trial struct {
	Key       needs.Key
	Client    needs.ExampleClient
	Bootstrap []string
	// OwnPort is true if the client would be connected to a different broker port from the one that Lockstep itself uses. It is then
	// unknown whether the client's port requires SASL.
	OwnPort bool
	Dial    func(ctx context.Context, network, addr string) (net.Conn, error)
	TLS     func() (func(addr string) *tls.Config, error) // may block
}

const dialLimit = 3 * time.Second

// refusedError is the error for a test login that a broker has definitely refused. Any other error leaves unknown whether the login would
// work.
type refusedError string

func (e refusedError) Error() string { return string(e) }

func outcome(err error) (refusal string, known bool) {
	no, refused := errors.AsType[refusedError](err)
	return string(no), refused || err == nil
}

// connect connects to one of the bootstrap brokers. If the login uses SASL, connect also performs the SASL handshake.
func (t Trial) connect(ctx context.Context) (c *kconn.Conn, err error) {
	d := &kconn.Dialer{ClientID: clientid.Proxy, DialFunc: t.Dial, DialTimeout: dialLimit, MaxFrame: 1 << 20}
	d.TLS, err = t.TLS()
	if err != nil {
		return nil, err
	}
	for _, addr := range t.Bootstrap {
		c, err = d.Init().Dial(ctx, addr)
		if err == nil {
			break
		}
		if alert, ok := errors.AsType[*net.OpError](err); ok && alert.Op == "remote error" {
			return nil, refusedError(needs.TLSAlertPrefix + problem.Name(alert.Err.Error(), 100))
		}
	}
	if err != nil || t.Key.Mechanism == "" {
		return c, err
	}
	r, err := c.Request(ctx, &kmsg.SASLHandshakeRequest{Version: 1, Mechanism: t.Key.Mechanism})
	if shake, ok := r.(*kmsg.SASLHandshakeResponse); err == nil && ok && shake.ErrorCode != 0 {
		err = refusedError(kerr.TypedErrorForCode(shake.ErrorCode).Message + " for " + t.Key.Mechanism +
			", and offers " + problem.Name(strings.Join(shake.SupportedMechanisms, ","), 100))
	}
	if err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

// sendToken sends one SaslAuthenticate request, and returns the broker's SASL message. A refusal omits the broker's error message, because
// that might quote the token.
func sendToken(ctx context.Context, c *kconn.Conn, token []byte) (response []byte, _ error) {
	version, err := c.Version(kmsg.SASLAuthenticate.Int16(), 0, 2)
	if err != nil {
		return nil, err
	}
	r, err := c.Request(ctx, &kmsg.SASLAuthenticateRequest{Version: version, SASLAuthBytes: token})
	if err != nil {
		return nil, err
	}
	auth := r.(*kmsg.SASLAuthenticateResponse)
	if auth.ErrorCode != 0 {
		return nil, refusedError(kerr.TypedErrorForCode(auth.ErrorCode).Message)
	}
	return auth.SASLAuthBytes, nil
}

// tryWithoutSASL tests whether the port works without SASL, by sending a Metadata request. A broker that requires SASL closes the
// connection, but so does a broker that shuts down. To distinguish the two cases, tryWithoutSASL checks whether the broker accepts a new
// connection.
func (t Trial) tryWithoutSASL(ctx context.Context, c *kconn.Conn) error {
	version, err := c.Version(kmsg.Metadata.Int16(), 1, 12)
	if err == nil {
		_, err = c.Request(ctx, &kmsg.MetadataRequest{Version: version, Topics: []kmsg.MetadataRequestTopic{}})
	}
	if !errors.Is(err, kconn.ErrClosed) {
		return err
	}
	t.Bootstrap = []string{c.Broker().Addr}
	c, err = t.connect(ctx)
	if err != nil {
		return err
	}
	c.Close()
	return refusedError(needs.Closed + ", as they do if they demand SASL")
}

func (t Trial) repeat(ctx context.Context, token []byte) (refusal string, known bool) {
	c, err := t.connect(ctx)
	if err == nil {
		defer c.Close()
	}
	switch {
	case err == nil && t.OwnPort && t.Key.Mechanism == "":
		return outcome(t.tryWithoutSASL(ctx, c))
	case token == nil:
		return outcome(err)
	case err != nil: // a failure before the token is sent shows nothing about the user's credentials
		return "", false
	}
	response, err := sendToken(ctx, c, token)
	if len(response) > 0 { // OAUTHBEARER refuses a token by first sending the reason as a challenge
		err = refusedError(kerr.SaslAuthenticationFailed.Message)
	}
	return outcome(err)
}

func (t Trial) relay(ctx context.Context, tokens <-chan []byte, challenge func([]byte)) (refusal string, known bool) {
	c, err := t.connect(ctx)
	if err != nil {
		return "", false
	}
	defer c.Close()
	pass := func() ([]byte, error) {
		select {
		case token := <-tokens:
			defer clear(token)
			return sendToken(ctx, c, token)
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	response, err := pass()
	if err == nil {
		challenge(response)
		_, err = pass()
	}
	return outcome(err)
}
