package app

import (
	"log/slog"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf"
	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf/tlstest"
	"github.com/lockstep-kafka/lockstep/internal/logins/brokerlogin"
	"github.com/lockstep-kafka/lockstep/internal/network"
)

func TestFrontNeverLendsLockstepsCertificateW14(t *testing.T) {
	dir, ca := t.TempDir(), tlstest.NewCA(t)
	c := config.Default()
	c.Mirrors = []config.Mirror{{Name: "dc1", Source: config.Source{Bootstrap: []string{"127.0.0.1:1"}, TLS: config.TLS{Enabled: true}}}}
	c.Listeners = []config.Listener{{Address: "bare:1", FrontMirror: "dc1"}, {Address: "apps:1", FrontMirror: "dc1"}}
	own, theirs := &c.Mirrors[0].Source.TLS, &c.Listeners[1].BrokerCertificate
	own.CertFile, own.KeyFile = ca.Files(t, dir, "own", "lockstep")
	a := &app{process: &process{net: network.OS{}}, log: slog.New(slog.DiscardHandler)}

	theirs.CertFile, theirs.KeyFile = ca.Files(t, dir, "apps", "lockstep")
	_, err := a.frontSources(&c)
	require.ErrorIs(t, err, tlsconf.ErrOwnCertificate)

	ca.Files(t, dir, "apps", "apps")
	sources, err := a.frontSources(&c)
	require.NoError(t, err)
	tls := sources["dc1"].ListenerTLS
	require.Empty(t, tls["bare:1"]("broker:9092").Certificates)
	require.Equal(t, "apps", tls["apps:1"]("broker:9092").Certificates[0].Leaf.Subject.CommonName)

	ca.Files(t, dir, "apps", "renewed")
	require.Len(t, a.tls, 1)
	_, _ = a.tls[0].Reload() // A change counts at the second look.
	_, err = a.tls[0].Reload()
	require.NoError(t, err)
	require.Equal(t, "renewed", tls["apps:1"]("broker:9092").Certificates[0].Leaf.Subject.CommonName)

	l, err := newListener(&c, a, &c.Listeners[1], brokerlogin.Security{})
	require.NoError(t, err)
	require.Nil(t, l.BrokerTLS, "the destination has no TLS")
}
