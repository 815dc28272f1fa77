package kconn

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"syscall"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl"
)

// These sentinel errors classify a connection's failure, for errors.Is. The error that wraps a sentinel says how to fix the problem. [Name]
// returns a sentinel's metric label.
var (
	ErrRefused     = errors.New("connection refused")
	ErrUnreachable = errors.New("host unreachable")
	ErrTimeout     = errors.New("timed out")
	ErrClosed      = errors.New("connection closed by the broker")
	ErrTLSMismatch = errors.New("one side speaks TLS and the other does not")
	ErrCertificate = errors.New("certificate not accepted")
	ErrCredentials = errors.New("credentials not accepted")
	ErrMechanism   = errors.New("SASL mechanism not offered")
	ErrBadResponse = errors.New("answer is not the Kafka protocol")
	ErrVersion     = errors.New("no version in common")
	// ErrFrameTooLarge means that a response exceeds [Dialer.MaxFrame]. The wrapping error gives the response's size.
	ErrFrameTooLarge = errors.New("answer above limits.max_frame_bytes")
	// ErrNotSent means that no byte of the request was sent, so it had no effect.
	ErrNotSent = errors.New("request not sent")
)

// Name returns a short word for err's cause, for log fields and metric labels. It also classifies the connection errors
// of other clients.
func Name(err error) string {
	if n := name(err); n != "other" {
		return n
	}
	return name(classify(err))
}

func name(err error) string {
	for _, c := range []struct {
		err  error
		name string
	}{
		{ErrRefused, "refused"},
		{ErrTLSMismatch, "tls_mismatch"},
		{ErrCertificate, "certificate"},
		{ErrCredentials, "credentials"},
		{ErrMechanism, "sasl_mechanism"},
		{ErrFrameTooLarge, "frame_too_large"},
		{ErrBadResponse, "nonsense"},
		{ErrVersion, "version"},
		{ErrTimeout, "timeout"},
		{ErrUnreachable, "unreachable"},
		{ErrClosed, "closed"},
		{context.Canceled, "canceled"},
	} {
		if errors.Is(err, c.err) {
			return c.name
		}
	}
	return "other"
}

// IsConnection reports whether err is a failure to connect, to log in or to stay connected, rather than an error in a broker's response.
func IsConnection(err error) bool {
	for _, e := range []error{
		ErrRefused, ErrUnreachable, ErrTimeout, ErrClosed, ErrTLSMismatch, ErrCertificate, ErrCredentials, ErrMechanism,
	} {
		if errors.Is(err, e) {
			return true
		}
	}
	return false
}

// classify wraps a network error with the matching sentinel error.
func classify(err error) error {
	var (
		ne   net.Error
		dns  *net.DNSError
		rec  tls.RecordHeaderError
		alrt tls.AlertError
		ua   x509.UnknownAuthorityError
		hn   x509.HostnameError
		ci   x509.CertificateInvalidError
	)
	switch {
	case err == nil:
		return nil
	case errors.As(err, &rec):
		return fmt.Errorf("%w: the broker's port is plaintext, switch tls off or use its TLS port: %w", ErrTLSMismatch, err)
	case errors.As(err, &ua), errors.As(err, &hn), errors.As(err, &ci), errors.As(err, &alrt):
		return fmt.Errorf("%w: check tls.ca_file, tls.server_name and the client certificate: %w", ErrCertificate, err)
	case errors.Is(err, syscall.ECONNREFUSED):
		return fmt.Errorf("%w: nothing listens there: %w", ErrRefused, err)
	case errors.As(err, &dns), errors.Is(err, syscall.EHOSTUNREACH), errors.Is(err, syscall.ENETUNREACH):
		return fmt.Errorf("%w: %w", ErrUnreachable, err)
	case errors.Is(err, os.ErrDeadlineExceeded), errors.Is(err, context.DeadlineExceeded), errors.As(err, &ne) && ne.Timeout():
		return fmt.Errorf("%w: %w", ErrTimeout, err)
	case ClosedByBroker(err), errors.Is(err, net.ErrClosed):
		return fmt.Errorf("%w: %w", ErrClosed, err)
	}
	return err
}

// errInHandshake lets [ExplainClientError] recognise a failed TLS handshake. It is needed because kgo wraps a dialer's errors in the same
// way as its own.
var errInHandshake = errors.New("during the TLS handshake")

// WrapHandshakeError labels the error of a TLS handshake for [ExplainClientError], if the peer closed or reset the connection. It is for
// the dialer of a kgo client.
func WrapHandshakeError(err error) error {
	if errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) {
		return fmt.Errorf("%w %w", err, errInHandshake)
	}
	return err
}

// These are possible causes of a connection that ends before its first response.
const (
	brokersAway = "its brokers are away if a proxy listens there"
	wantsLogin  = "it wants a SASL login, so set sasl"
)

// ExplainClientError rewords kgo's errors for a connection that was reset, or that was closed before the first response. A proxy ends
// connections in these ways when its brokers are down. kgo's own message for a closed connection has no address, and may blame missing TLS
// or SASL even if the client uses them. Other errors are returned unchanged.
func ExplainClientError(cl *kgo.Client, err error) error {
	early, closed := errors.AsType[*kgo.ErrFirstReadEOF](err)
	seeds, _ := cl.OptValue(kgo.SeedBrokers).([]string)
	logins, _ := cl.OptValue(kgo.SASL).([]sasl.Mechanism)
	by := strings.Join(seeds, ", ")
	switch {
	case errors.Is(err, errInHandshake):
		return fmt.Errorf("%w %w, by %s: that port speaks no TLS, so set tls.enabled to false or name a port with TLS, or %s: %w",
			ErrClosed, errInHandshake, by, brokersAway, io.EOF)
	case err != nil && strings.Contains(err.Error(), "tls alert record"): // kgo has no type for this error
		return fmt.Errorf("%w: the port of %s wants TLS, so set tls.enabled to true or name a port without TLS", ErrTLSMismatch, by)
	case closed && !receivedAPIVersions(early):
		return fmt.Errorf("%w at once, by %s: %s, or it wants TLS and tls.enabled is not set: %w", ErrClosed, by, brokersAway, io.EOF)
	case closed && len(logins) == 0:
		return fmt.Errorf("%w at once, by %s: %s, or %s: %w", ErrClosed, by, wantsLogin, brokersAway, io.EOF)
	case closed:
		return fmt.Errorf("%w at once, by %s: %s: %w", ErrClosed, by, brokersAway, io.EOF)
	case errors.Is(err, syscall.ECONNRESET):
		return fmt.Errorf("%w: %s", err, brokersAway)
	}
	return err
}

// receivedAPIVersions reports whether the broker responded to ApiVersions before it closed the connection. If so, client and broker agree
// about TLS. kgo reveals this only in the error's text.
func receivedAPIVersions(e *kgo.ErrFirstReadEOF) bool { return strings.Contains(e.Error(), "SASL") }
