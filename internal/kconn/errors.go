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
)

// These errors classify a connection's failure, for errors.Is. The error that wraps one says what to do, and Name
// returns its metric label.
var (
	ErrRefused     = errors.New("connection refused")
	ErrUnreachable = errors.New("host unreachable")
	ErrTimeout     = errors.New("timed out")
	ErrClosed      = errors.New("connection closed by the broker")
	ErrTLSMismatch = errors.New("one side speaks TLS and the other does not")
	ErrCertificate = errors.New("certificate not accepted")
	ErrCredentials = errors.New("credentials not accepted")
	ErrMechanism   = errors.New("SASL mechanism not offered")
	ErrNonsense    = errors.New("answer is not the Kafka protocol")
	ErrVersion     = errors.New("no version in common")
	// ErrFrameTooLarge means that an answer exceeds [Dialer.MaxFrame]. The wrapping error names its size.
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
		{ErrNonsense, "nonsense"},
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

// IsConnection reports whether err is a failure to connect, to log in or to stay connected, rather than an answer.
func IsConnection(err error) bool {
	for _, e := range []error{ErrRefused, ErrUnreachable, ErrTimeout, ErrClosed, ErrTLSMismatch, ErrCertificate, ErrCredentials, ErrMechanism} {
		if errors.Is(err, e) {
			return true
		}
	}
	return false
}

// classify wraps a network error with the sentinel that names it.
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
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF), errors.Is(err, syscall.ECONNRESET), errors.Is(err, syscall.EPIPE), errors.Is(err, net.ErrClosed):
		return fmt.Errorf("%w: %w", ErrClosed, err)
	}
	return err
}

// OfClient rewords kgo's errors for a connection that was reset, or closed before its first answer, as a proxy does whose
// brokers are down. For the latter, kgo names no address and guesses that TLS or SASL is missing. Other errors stay as they are.
func OfClient(cl *kgo.Client, err error) error {
	const away = "its brokers are away if a proxy listens there"
	_, first := errors.AsType[*kgo.ErrFirstReadEOF](err)
	switch {
	case first:
		seeds, _ := cl.OptValue(kgo.SeedBrokers).([]string)
		return fmt.Errorf("%w at once, by %s: %s, or it wants TLS or SASL: %w", ErrClosed, strings.Join(seeds, ", "), away, io.EOF)
	case errors.Is(err, syscall.ECONNRESET):
		return fmt.Errorf("%w: %s", err, away)
	}
	return err
}
