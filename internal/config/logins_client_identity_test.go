package config

import (
	"crypto/x509"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf"
	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf/tlstest"
)

func TestClientIdentityIsChecked(t *testing.T) {
	const verifies = "tls: {enabled: true, cert_file: c, key_file: k, client_ca_file: a, client_auth: required}, "
	for _, x := range []struct{ listener, tls, want string }{
		{verifies + "client_identity: {ca_cert_file: c, ca_key_file: k, exclude: ['CN=admin,O=x']}", "true", ""},
		{verifies + "client_identity: {exclude: [admin]}", "true", "needs ca_cert_file and ca_key_file"},
		{verifies + "client_identity: {ca_cert_file: c, ca_key_file: k}", "false", "is for brokers with TLS"},
		{
			verifies + "client_identity: {ca_cert_file: c, ca_key_file: k, exclude: [/CN=admin]}",
			"true", "client_identity.exclude[0]: \"/CN=admin\" is no subject",
		},
		{
			"tls: {enabled: true, cert_file: c, key_file: k}, client_identity: {ca_cert_file: c, ca_key_file: k}",
			"true", "is for clients with verified certificates",
		},
	} {
		_, err := Parse([]byte("listeners: [{address: 'h:1', broker_ports: 10-20, " +
			x.listener + "}]\ndestination: {bootstrap: ['b:1'], tls: {enabled: " + x.tls + "}}"))
		if x.want == "" {
			require.NoError(t, err)
		} else {
			require.ErrorContains(t, err, x.want)
		}
	}
}

func TestEveryLoginIsAnOwnName(t *testing.T) {
	dir, ca := t.TempDir(), tlstest.NewCA(t)
	certificate := func(name string) (out TLS) {
		out.Enabled = true
		out.CertFile, out.KeyFile = ca.Files(t, dir, name, name)
		return out
	}
	c := Config{Destination: Destination{TLS: certificate("here"), SASL: SASL{Username: "scram"}}, Mirrors: []Mirror{
		{Source: Source{TLS: certificate("there"), SASL: SASL{OAuth: OAuth{ClientID: "oauth"}}}},
		{Source: Source{SASL: SASL{Mechanism: "GSSAPI", Username: "kerberos/host@REALM"}}},
	}}
	var l Listener
	l.ClientIdentity.CACertFile, l.ClientIdentity.CAKeyFile = ca.OwnFiles(t, dir, "issuer")
	var own tlsconf.OwnNames
	require.NoError(t, c.AddOwnNames(&own))
	issuer, err := l.Issuer(&own)
	require.NoError(t, err)
	named := func(name string) *x509.Certificate { return ca.Certificate(t, name).Leaf }
	for _, name := range []string{"here", "scram", "there", "oauth", "kerberos"} {
		require.ErrorIs(t, issuer.Admit(named(name)), tlsconf.ErrOwnName, name)
	}
	require.NoError(t, issuer.Admit(named("app")))
}
