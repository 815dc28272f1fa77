package proxy

import (
	"context"
	"crypto/tls"
	"io"
	"net"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf/tlstest"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
	"github.com/lockstep-kafka/lockstep/internal/test/relay"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/proxytest"
)

// The relay does what HAProxy does: it closes in order, however the proxy has ended the connection.
func TestW37ABalancersClientMayTryAgain(t *testing.T) {
	proxytest.LeakCheck(t)
	ca, cluster := tlstest.NewCA(t), fakekafka.Start(t, kfake.NumBrokers(1))
	for name, withTLS := range map[string]bool{"plaintext": false, "TLS": true} {
		// ask sends a request through a balancer, to a proxy that dials as it is told.
		ask := func(t *testing.T, balancer *relay.Relay, dial DialFunc) error {
			var opts []kgo.Opt
			p := testProxy(t, cluster.ListenAddrs()[0], func(o *Options) {
				if dial != nil {
					o.Dial = dial
				}
				o.Listeners[0].ProxyProtocol = ProxyAllowed
				if withTLS {
					tlsFront(&tls.Config{Certificates: []tls.Certificate{ca.Certificate(t, "lockstep", "lockstep.test")}})(o)
					opts = append(opts, kgo.DialTLSConfig(&tls.Config{RootCAs: ca.Pool, ServerName: "lockstep.test"}))
				}
			})
			address, err := balancer.Listen(t, "127.0.0.1:0", p.Addr().String())
			require.NoError(t, err)
			cl, err := kgo.NewClient(append(opts, kgo.SeedBrokers(address))...)
			require.NoError(t, err)
			defer cl.Close()
			_, err = cl.SeedBrokers()[0].Request(t.Context(), kmsg.NewPtrListGroupsRequest())
			return err
		}
		t.Run(name+", the broker answers", func(t *testing.T) { require.NoError(t, ask(t, new(relay.Relay), nil)) })
		t.Run(name+", the broker is down", func(t *testing.T) {
			err := ask(t, new(relay.Relay), func(context.Context, string, string) (net.Conn, error) { return nil, syscall.ECONNREFUSED })
			require.ErrorIs(t, err, io.ErrUnexpectedEOF)
			require.True(t, kgo.IsRetryableBrokerErr(err), "a producer would fail its records for %v", err)
		})
	}

	// Whenever the balancer closes from now on, the client has a part of a response.
	t.Run("the broker is silent", func(t *testing.T) {
		silent := scriptedBroker(t, func(c net.Conn) { _, _ = io.Copy(io.Discard, c) })
		c := dialRaw(t, testProxy(t, silent, func(o *Options) { o.Listeners[0].ProxyProtocol = ProxyAllowed }))
		c.send(request(protocol.KeyApiVersions, 0, 1, nil, nil))
		first, err := c.r.ReadByte()
		require.NoError(t, err)
		require.Zero(t, first)
	})
}
