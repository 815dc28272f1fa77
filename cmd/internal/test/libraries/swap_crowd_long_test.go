//go:build long

//test:part swap

package libraries_test

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/test/foreign"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

// The token endpoint of one user hangs all the time. `make bench-logins` measures how long other clients wait.
func TestSwapServesACrowd(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	r := newSwapRig(t)
	var asked atomic.Bool
	endpoint := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, q *http.Request) {
		asked.Store(true)
		_, _ = io.Copy(io.Discard, q.Body) // only then does the server notice the request's end
		<-q.Context().Done()
	}))
	t.Cleanup(endpoint.Close)
	hangs := loginOf("PLAIN", "hangs")
	entries := []string{entry(r.password(hangs), [2]string{
		1: fmt.Sprintf("sasl: {mechanism: OAUTHBEARER, oauth: {token_url: %q, client_id: hangs, client_secret_file: hangs}}", endpoint.URL),
	})}
	logins := make([]foreign.Login, 20)
	for i := range logins {
		logins[i] = loginOf(scram256, fmt.Sprint("user", i))
		entries = append(entries, entry(r.password(logins[i]), [2]string{1: r.account(logins[i])}))
	}
	at := r.broker(ctx, testkafka.Options{Name: e2e.Standby, Heap: "1g", Props: map[string]string{
		secureListener + "sasl.enabled.mechanisms":      "SCRAM-SHA-256,OAUTHBEARER",
		secureListener + "oauthbearer.sasl.jaas.config": unsecuredTokens,
	}}, true, logins...)
	swapped, front := r.front(r.frontTLS())
	l := r.alone(usersBinary(t), at, front, entries...)

	var hanging sync.WaitGroup
	defer func() { cancel(); hanging.Wait() }()
	for range 50 {
		hanging.Go(func() { r.insist(ctx, swapped, hangs) })
	}
	soon().Until(ctx, t, "the endpoint is asked", asked.Load)
	r.crowd(ctx, swapped, logins)
	require.NotContains(t, r.closedFor(ctx, l), "login_refused")
	r.keepsNoSecret(ctx, l, at)
}

// crowd makes 2,000 logins at once, while another client goes on with its requests.
func (r *swapRig) crowd(ctx context.Context, address string, logins []foreign.Login) {
	const size = 2000
	other := r.dial(ctx, address)
	require.True(r.t, other.logIn(ctx, 1, mechanismOf(logins[0], "")) && other.served())
	var in atomic.Int64
	var arriving sync.WaitGroup
	defer arriving.Wait()
	for i := range size {
		arriving.Go(func() { r.insist(ctx, address, logins[i%len(logins)]); in.Add(1) })
	}
	for ; in.Load() < size; backoff.Sleep(ctx, 10*time.Millisecond) {
		require.True(r.t, other.served())
	}
	require.NoError(r.t, ctx.Err(), "not all were served")
}

// insist connects again as a library does, until it is served or ctx ends.
func (r *swapRig) insist(ctx context.Context, address string, l foreign.Login) {
	for ; ctx.Err() == nil; backoff.Sleep(ctx, time.Second) {
		if conn, err := (&tls.Dialer{Config: r.tls()}).DialContext(ctx, "tcp", address); err == nil {
			w := &wire{Conn: conn, t: r.t}
			served := w.logIn(ctx, 1, mechanismOf(l, "")) && w.served()
			_ = w.Close()
			if served {
				break
			}
		}
	}
}
