package tlsconf

import (
	"crypto/x509"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// testdata/make-stores has written the files. internal/test/logins tries each of them in handshakes.

func passwordFile(t *testing.T) string {
	path := filepath.Join(t.TempDir(), "passwords")
	require.NoError(t, os.WriteFile(path, []byte("\ufeffstore-secret\r\ntrust-secret \r\nkey-secret"), 0o600))
	return path
}

func TestStoresAskForTheirPasswords(t *testing.T) {
	for _, c := range []CommonOptions{
		{CAFile: "testdata/truststore.p12"},
		{CertFile: "testdata/keystore.jks", KeyFile: "testdata/keystore.jks"},
		{CertFile: "testdata/openssl.p12", KeyFile: "testdata/openssl.p12"},
		{CertFile: "testdata/app.pem", KeyFile: "testdata/openssl.p12"},
		{CertFile: "testdata/second.pem", KeyFile: "testdata/pbes2.key"},
		{CertFile: "testdata/second.pem", KeyFile: "testdata/traditional.key"},
	} {
		_, err := NewClient("test", ClientOptions{CommonOptions: c})
		require.ErrorContains(t, err, "tls.password_file", c.KeyFile)

		c.PasswordFile = passwordFile(t)
		_, err = NewClient("test", ClientOptions{CommonOptions: c})
		require.NoError(t, err, c.KeyFile)
	}
}

func TestFilesInTheWrongPlace(t *testing.T) {
	for want, c := range map[string]CommonOptions{
		"name the keystore, not the truststore": {CertFile: "testdata/truststore.jks", KeyFile: "testdata/truststore.jks"},
		"it holds no private key":               {CertFile: "testdata/app.pem", KeyFile: "testdata/app.pem"},
		"does not match the certificate":        {CertFile: "testdata/app.pem", KeyFile: "testdata/second.key"},
		"it is empty":                           {CertFile: os.DevNull, KeyFile: os.DevNull},
		"keytool -importcert":                   {CAFile: "testdata/openssl-no-key.p12"},
	} {
		c.PasswordFile = passwordFile(t)
		_, err := NewClient("test", ClientOptions{CommonOptions: c})
		require.ErrorContains(t, err, want)
	}
}

// Lockstep may log in with any key of its store, so no client gets the name of one.
func TestEachKeyOfAStoreIsOwn(t *testing.T) {
	load := func(cert, key string) *Client {
		c, err := NewClient("test", ClientOptions{
			CommonOptions: CommonOptions{CertFile: "testdata/" + cert, KeyFile: "testdata/" + key, PasswordFile: passwordFile(t)},
		})
		require.NoError(t, err)
		return c
	}
	two := load("two-issuers.p12", "two-issuers.p12")
	require.Equal(t, "CN=app or CN=second", two.Subject())
	var own OwnNames
	own.AddCertificate("store", two)
	for name, want := range map[string]bool{"app": true, "second": true, "broker": false} {
		one := load(name+".pem", name+".key")
		subject, err := subjectOf(leaf(one.current.Load()))
		require.NoError(t, err)
		require.Equal(t, []bool{want, want}, []bool{own.has(subject), two.hasSubjectOf(one.current.Load().Certificates)}, name)
	}
	_, err := NewIssuer("test", IssuerOptions{
		CertFile:     "testdata/two-issuers.p12",
		KeyFile:      "testdata/two-issuers.p12",
		PasswordFile: passwordFile(t),
	})
	require.ErrorContains(t, err, "has 2 keys, and must have one")
}

func TestAnotherCommonNameIsNamed(t *testing.T) {
	c, err := NewClient("test", ClientOptions{
		CommonOptions: CommonOptions{CertFile: "testdata/second.pem", KeyFile: "testdata/second.key"},
	})
	require.NoError(t, err)
	err = verifyHost([][]*x509.Certificate{{leaf(c.current.Load())}}, "first")
	require.ErrorAs(t, err, new(x509.HostnameError))
	require.ErrorContains(t, err, "valid for second, not first")
}
