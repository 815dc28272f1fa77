package proxy

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"errors"
	"net"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf/tlstest"
	"github.com/lockstep-kafka/lockstep/proxy/internal/proxytest"
)

// Only a verified certificate becomes an identity, and a slow issuer holds up no other client of the loop.
func TestIdentityAtTheBroker(t *testing.T) {
	proxytest.LeakCheck(t)
	ca, clients := tlstest.NewCA(t), tlstest.NewCA(t)
	server := []tls.Certificate{ca.Certificate(t, "server", "server.test")}
	broker := scriptedBroker(t, func(c *net.TCPConn) {
		tc := tls.Server(c, &tls.Config{Certificates: server, ClientAuth: tls.RequestClientCert})
		for {
			f, err := readFrame(tc)
			if err != nil {
				return
			}
			who := "nobody"
			if certs := tc.ConnectionState().PeerCertificates; len(certs) > 0 {
				who = certs[0].Subject.CommonName
			}
			if _, err := tc.Write(answerFrame(int32(binary.BigEndian.Uint32(f[4:])), []byte(who))); err != nil {
				return
			}
		}
	})
	issued := map[string]*tls.Certificate{"slow": new(ca.Certificate(t, "for slow")), "app": new(ca.Certificate(t, "for app"))}
	signing, signed := make(chan struct{}), make(chan struct{})
	identity := func(client *x509.Certificate) (*tls.Certificate, error) {
		if client.Subject.CommonName == "slow" {
			close(signing)
			select {
			case <-signed:
			case <-t.Context().Done():
			}
		}
		if cert := issued[client.Subject.CommonName]; cert != nil {
			return cert, nil
		}
		return nil, errors.New("refused")
	}
	trusting := &tls.Config{RootCAs: ca.Pool, ServerName: "server.test"}
	p := testProxy(t, broker, func(o *Options) {
		resuming := trusting.Clone()
		resuming.ClientSessionCache = tls.NewLRUClientSessionCache(1)
		o.TLS = fixedTLS(resuming)
		o.Loops = 1
		o.Listeners = nil
		for _, auth := range []tls.ClientAuthType{tls.VerifyClientCertIfGiven, tls.RequireAnyClientCert} {
			settings := &tls.Config{Certificates: server, ClientAuth: auth, ClientCAs: clients.Pool}
			o.Listeners = append(o.Listeners, Listener{
				Address:  "127.0.0.1:0",
				TLS:      func() *tls.Config { return settings },
				Identity: identity,
			})
		}
	})
	ask := func(listener int, name string) *tlsClient {
		settings := trusting.Clone()
		if name != "" {
			settings.Certificates = []tls.Certificate{clients.Certificate(t, name)}
		}
		c := dialTLS(t, p.listeners[listener].lns[0].Addr().String(), settings)
		c.send(request(keyHeartbeat, 0, 1, nil, nil))
		return c
	}
	seenAs := func(c *tlsClient) string { _, body := c.answer(); return string(body) }

	slow := ask(0, "slow")
	<-signing
	require.Equal(t, "nobody", seenAs(ask(0, "")))
	require.Equal(t, "for app", seenAs(ask(0, "app")))
	require.Equal(t, "nobody", seenAs(ask(1, "app")), "this listener verifies nothing")
	close(signed)
	require.Equal(t, "for slow", seenAs(slow))
	ask(0, "other")
	eventually(t, "the refused client is closed", func() bool { return closedFor(p, ReasonConnectFailed) == 1 })
}
