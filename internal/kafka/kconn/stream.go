package kconn

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"syscall"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/internal/network/transit"
)

// This file lets a franz-go client use a Conn that is logged in already (package connshare).

// Stream renews the login if that is due, and returns the connection for a caller that writes requests and reads responses itself. The
// caller sets its own deadlines. It must have read all responses before it calls Stream again, or sends a request through c.
func (c *Conn) Stream(ctx context.Context) (net.Conn, error) {
	if err := c.reauthenticate(ctx); err != nil {
		return nil, err
	}
	return c.nc, nil
}

// Meter returns the meter of the connection's transfers.
func (c *Conn) Meter() *transit.Meter { return &c.link.Meter }

// HasVersionsOf reports whether the brokers of both connections support the same API versions.
func (c *Conn) HasVersionsOf(other *Conn) bool {
	return c == other || maps.Equal(c.versions, other.versions)
}

// ClosedByBroker reports whether a read or write has failed because the other side has ended the connection.
func ClosedByBroker(err error) bool {
	return errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE)
}

// ExplainFirstRead adds the likely cause to the error of the first read from [Conn.Stream]. A broker that wants a login responds to one
// ApiVersions request, which Dial has sent, and closes the connection at the next request.
func (c *Conn) ExplainFirstRead(err error) error {
	if !errors.Is(err, io.EOF) || len(c.d.SASL) > 0 {
		return err
	}
	// The result doesn't wrap io.EOF, because franz-go would replace it with its own guess, that TLS is missing.
	return fmt.Errorf("%w at once, by %s: %s, or %s", ErrClosed, c.addr, wantsLogin, brokersAway)
}

// refusedLoginError is a broker's error response to SaslAuthenticate. It doesn't wrap the error code, because the mirror takes a wrapped code
// for the response to its own request.
type refusedLoginError struct {
	code int16
	text string
}

func (r refusedLoginError) Error() string { return r.text }

// AsClientError returns an error of [Dialer.Dial] or [Conn.Stream] as a franz-go client would have it: a refused login wraps its error code.
func AsClientError(err error) error {
	if r, ok := errors.AsType[refusedLoginError](err); ok {
		return codedError{err, kerr.ErrorForCode(r.code)}
	}
	return err
}

// codedError adds a Kafka error code to an error, and keeps the error's text.
type codedError struct{ err, code error }

func (e codedError) Error() string   { return e.err.Error() }
func (e codedError) Unwrap() []error { return []error{e.err, e.code} }
