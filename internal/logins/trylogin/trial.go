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

// Trial is one login, with the way that its client would take to the other cluster.
type Trial struct {
	Key       needs.Key
	Client    needs.ExampleClient
	Bootstrap []string
	OwnPort   bool // Lockstep itself uses another, so it is not known whether this one demands SASL
	Dial      func(ctx context.Context, network, addr string) (net.Conn, error)
	TLS       func() (func(addr string) *tls.Config, error) // it may block
}

const dialLimit = 3 * time.Second

// refusedError is a broker's no. Any other error proves nothing.
type refusedError string

func (e refusedError) Error() string { return string(e) }

func outcome(err error) (refusal string, known bool) {
	no, refused := errors.AsType[refusedError](err)
	return string(no), refused || err == nil
}

// enter connects, and names the mechanism if the login has one.
func (t Trial) enter(ctx context.Context) (c *kconn.Conn, err error) {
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

// send leaves the broker's message out of a refusal, because it might quote the token.
func send(ctx context.Context, c *kconn.Conn, token []byte) (answer []byte, _ error) {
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

// withoutSASL asks for the brokers. One that demands a login closes the connection, and unlike one that has ended, takes the next.
func (t Trial) withoutSASL(ctx context.Context, c *kconn.Conn) error {
	version, err := c.Version(kmsg.Metadata.Int16(), 1, 12)
	if err == nil {
		_, err = c.Request(ctx, &kmsg.MetadataRequest{Version: version, Topics: []kmsg.MetadataRequestTopic{}})
	}
	if !errors.Is(err, kconn.ErrClosed) {
		return err
	}
	t.Bootstrap = []string{c.Broker().Addr}
	c, err = t.enter(ctx)
	if err != nil {
		return err
	}
	c.Close()
	return refusedError(needs.Closed + ", as they do if they demand SASL")
}

func (t Trial) repeat(ctx context.Context, token []byte) (refusal string, known bool) {
	c, err := t.enter(ctx)
	if err == nil {
		defer c.Close()
	}
	switch {
	case err == nil && t.OwnPort && t.Key.Mechanism == "":
		return outcome(t.withoutSASL(ctx, c))
	case token == nil:
		return outcome(err)
	case err != nil: // that says nothing about the user
		return "", false
	}
	answer, err := send(ctx, c, token)
	if len(answer) > 0 { // OAUTHBEARER first says why it refuses
		err = refusedError(kerr.SaslAuthenticationFailed.Message)
	}
	return outcome(err)
}

func (t Trial) relay(ctx context.Context, tokens <-chan []byte, challenge func([]byte)) (refusal string, known bool) {
	c, err := t.enter(ctx)
	if err != nil {
		return "", false
	}
	defer c.Close()
	pass := func() ([]byte, error) {
		select {
		case token := <-tokens:
			defer clear(token)
			return send(ctx, c, token)
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	answer, err := pass()
	if err == nil {
		challenge(answer)
		_, err = pass()
	}
	return outcome(err)
}
