//go:build long

package libraries_test

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	franzscram "github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/lockstep-kafka/lockstep/internal/test/foreign"
)

// wire is a connection with TLS that sends whatever a test asks for, and notes what comes back.
type wire struct {
	net.Conn
	t      *testing.T
	bare   bool     // after SaslHandshake v0, tokens have no header
	tokens [][]byte // those that it has sent
	heard  []string
}

const (
	wireID = "test-wire"
	closed = "closed"
)

func (r *swapRig) dial(ctx context.Context, address string) *wire {
	conn, err := (&tls.Dialer{Config: r.tls()}).DialContext(ctx, "tcp", address)
	require.NoError(r.t, err)
	r.t.Cleanup(func() { _ = conn.Close() })
	return &wire{Conn: conn, t: r.t}
}

// serves reports whether a new connection gets to a broker with a login.
func (r *swapRig) serves(ctx context.Context, address string, l foreign.Login) bool {
	w := r.dial(ctx, address)
	defer w.Close()
	return w.logIn(ctx, 1, mechanismOf(l, "")) && w.served()
}

func mechanismOf(l foreign.Login, authorization string) sasl.Mechanism {
	salted := franzscram.Auth{Zid: authorization, User: l.User, Pass: l.Password}
	return map[string]sasl.Mechanism{
		"PLAIN":  plain.Auth{Zid: authorization, User: l.User, Pass: l.Password}.AsMechanism(),
		scram256: salted.AsSha256Mechanism(), scram: salted.AsSha512Mechanism(),
	}[l.Mechanism]
}

func (w *wire) note(format string, args ...any) {
	w.heard = append(w.heard, fmt.Sprintf(format, args...))
}

// exchange returns false once the other side has closed the connection.
func (w *wire) exchange(frame []byte) (answer []byte, open bool) {
	if slices.Contains(w.heard, closed) {
		return nil, false
	}
	require.NoError(w.t, w.SetDeadline(time.Now().Add(time.Minute)))
	_, _ = w.Write(frame) // the read tells
	size := kbin.Reader{Src: make([]byte, 4)}
	if _, err := io.ReadFull(w, size.Src); err != nil {
		require.NotErrorIs(w.t, err, os.ErrDeadlineExceeded, "after %q", w.heard)
		w.note(closed)
		return nil, false
	}
	answer = make([]byte, size.Int32())
	_, err := io.ReadFull(w, answer)
	require.NoError(w.t, err)
	return answer, true
}

// ask returns nil if the connection ends. The request's version must be one without tags.
func (w *wire) ask(q kmsg.Request) kmsg.Response {
	frame, open := w.exchange(kmsg.NewRequestFormatter(kmsg.FormatterClientID(wireID)).AppendRequest(nil, q, 7))
	if !open {
		return nil
	}
	answer := q.ResponseKind()
	require.NoError(w.t, answer.ReadFrom(frame[4:]))
	switch a := answer.(type) {
	case *kmsg.ApiVersionsResponse:
		w.note("ApiVersions %d", a.ErrorCode)
	case *kmsg.SASLHandshakeResponse:
		w.note("SaslHandshake %d %v", a.ErrorCode, slices.Sorted(slices.Values(a.SupportedMechanisms)))
	case *kmsg.SASLAuthenticateResponse:
		w.note("SaslAuthenticate %d", a.ErrorCode)
		if a.ErrorCode != 0 && a.ErrorMessage != nil {
			w.note("%s", *a.ErrorMessage)
		}
	case *kmsg.ProduceResponse:
		w.note("Produce %d", a.Topics[0].Partitions[0].ErrorCode)
	default:
		w.note("%s", kmsg.NameForKey(a.Key()))
	}
	return answer
}

func (w *wire) served() bool { return w.ask(&kmsg.MetadataRequest{Version: 4}) != nil }

func (w *wire) handshake(version int16, mechanism string) bool {
	a, _ := w.ask(&kmsg.SASLHandshakeRequest{Version: version, Mechanism: mechanism}).(*kmsg.SASLHandshakeResponse)
	w.bare = version == 0
	return a != nil && a.ErrorCode == 0
}

func (w *wire) token(token []byte) (answer []byte, ok bool) {
	w.tokens = append(w.tokens, token)
	if w.bare {
		answer, ok = w.exchange(kbin.AppendBytes(nil, token))
		if ok {
			w.note("token")
		}
		return answer, ok
	}
	if a, _ := w.ask(&kmsg.SASLAuthenticateRequest{Version: 1, SASLAuthBytes: token}).(*kmsg.SASLAuthenticateResponse); a != nil {
		return a.SASLAuthBytes, a.ErrorCode == 0
	}
	return nil, false
}

// logIn takes the version of the handshake.
func (w *wire) logIn(ctx context.Context, version int16, m sasl.Mechanism) bool {
	talk, token, err := m.Authenticate(ctx, w.RemoteAddr().String())
	require.NoError(w.t, err)
	ok := w.handshake(version, m.Name())
	for done := false; ok && !done; {
		token, ok = w.token(token)
		if ok {
			done, token, err = talk.Challenge(token)
			require.NoError(w.t, err)
		}
	}
	return ok
}
