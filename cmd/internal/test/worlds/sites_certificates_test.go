package worlds

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf/tlstest"
)

// dialsTLS returns the option of a client at site that uses TLS.
func (s *twoSites) dialsTLS(site string, settings *tls.Config) kgo.Opt {
	return kgo.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
		c, err := s.Net.Host(site, "client").DialContext(ctx, network, addr)
		if err != nil {
			return nil, err
		}
		own := settings.Clone()
		own.ServerName, _, _ = strings.Cut(addr, ":")
		return tls.Client(c, own), nil
	})
}

// Lockstep reads each cluster through its own proxy and with its own certificate, and clients keep theirs on both.
func TestTwoSitesWithClientCertificates(t *testing.T) {
	var mu sync.Mutex
	subjects := map[string]bool{}
	shown := func() map[string]bool {
		mu.Lock()
		defer mu.Unlock()
		was := subjects
		subjects = map[string]bool{}
		return was
	}
	secure := func(s *twoSites) {
		ca := tlstest.NewCA(t)
		authority, authorityKey := ca.OwnFiles(t, s.dir, "ca")
		own, ownKey := ca.Files(t, s.dir, "own", "lockstep")
		front, frontKey := ca.Files(t, s.dir, "front", "front", instanceIP(primary), instanceIP(standby))
		s.clusterKeys = fmt.Sprintf(", tls: {enabled: true, ca_file: %q, cert_file: %q, key_file: %q}", authority, own, ownKey)
		s.listenerKeys = fmt.Sprintf(", tls: {enabled: true, cert_file: %q, key_file: %q, client_ca_file: %[3]q, client_auth: required}"+
			", client_identity: {ca_cert_file: %[3]q, ca_key_file: %[4]q}", front, frontKey, authority, authorityKey)
		s.brokerOpts = []kfake.Opt{kfake.TLS(&tls.Config{
			Certificates: []tls.Certificate{ca.Certificate(t, "broker", "127.0.1.1", "127.0.2.1")},
			ClientAuth:   tls.RequireAndVerifyClientCert,
			ClientCAs:    ca.Pool,
			VerifyConnection: func(c tls.ConnectionState) error {
				mu.Lock()
				defer mu.Unlock()
				subjects[c.PeerCertificates[0].Subject.CommonName] = true
				return nil
			},
		})}
		s.clientOpts = func(site string) kgo.Opt {
			return s.dialsTLS(site, &tls.Config{RootCAs: ca.Pool, Certificates: []tls.Certificate{ca.Certificate(t, "client-at-"+site)}})
		}
	}
	runTwoSites(t, func(s *twoSites) {
		clients := s.begin()
		require.Equal(s, map[string]bool{"lockstep": true, "client-at-primary": true, "client-at-standby": true}, shown())
		for _, to := range []string{standby, primary} {
			s.switchTo(standby, to)
			for site, cl := range clients {
				s.write(cl, fmt.Sprint("at ", site, " to the ", to))
			}
			require.Subset(s, shown(), map[string]bool{
				"client-at-primary": true,
				"client-at-standby": true,
			}, "after the switch to the %s", to)
		}
		s.awaitCheck(standby, standby)
		s.lose(primary)
		s.run(standby, "switch --lost --to standby")
		s.write(clients[standby], "after the loss")
		require.Equal(s, s.written, s.read(standby))
	}, secure)
}
