package tlsconf

import (
	"crypto/x509"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// testdata/make-stores has written the files, with keytool and openssl.
func TestStores(t *testing.T) {
	dir := t.TempDir()
	saved := func(name string, content []byte) string {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), content, 0o600))
		return filepath.Join(dir, name)
	}
	ca, err := os.ReadFile("testdata/ca.pem")
	require.NoError(t, err)
	passwords := saved("passwords", []byte("\ufeffstore-secret\r\ntrust-secret \r\nkey-secret"))
	for _, c := range []Common{
		{CAFile: "testdata/truststore.jks", CertFile: "testdata/keystore.jks", KeyFile: "testdata/keystore.jks"},
		{CAFile: "testdata/truststore.p12", CertFile: "testdata/keystore.p12", KeyFile: "testdata/keystore.p12"},
		{CAFile: "testdata/openssl.p12", CertFile: "testdata/openssl.p12", KeyFile: "testdata/openssl.p12"},
		{CAFile: saved("marked.pem", append([]byte("\ufeff"), ca...)), CertFile: "testdata/client.pem", KeyFile: "testdata/encrypted.key"},
	} {
		_, err := NewClient("test", ClientOptions{Common: c})
		require.ErrorContains(t, err, "tls.password_file", c.KeyFile)

		c.PasswordFile = passwords
		client, err := NewClient("test", ClientOptions{Common: c})
		require.NoError(t, err, c.KeyFile)
		require.Equal(t, "CN=client", client.Subject())
		cfg := client.Config("broker:9093")
		_, err = cfg.Certificates[0].Leaf.Verify(x509.VerifyOptions{Roots: cfg.RootCAs})
		require.NoError(t, err, c.CAFile)
	}
	_, err = NewClient("test", ClientOptions{Common: Common{CertFile: "testdata/truststore.jks", KeyFile: "testdata/truststore.jks", PasswordFile: passwords}})
	require.ErrorContains(t, err, "the store has 0 keys")
}

func TestJKSAuthoritiesNeedNoPassword(t *testing.T) {
	store, err := os.ReadFile("testdata/truststore.jks")
	require.NoError(t, err)
	certs, err := asPEM(store, passwordsIn(nil), false)
	require.NoError(t, err)
	require.Contains(t, string(certs), "BEGIN CERTIFICATE")
	_, err = asPEM(store, passwordsIn([]byte("wrong")), false)
	require.ErrorIs(t, err, errPassword)
}

// A store that was copied only in part is an error.
func TestCutStores(t *testing.T) {
	for _, name := range []string{"keystore.jks", "keystore.p12"} {
		whole, err := os.ReadFile("testdata/" + name)
		require.NoError(t, err)
		for n := 4; n < len(whole); n += 37 {
			_, err := asPEM(whole[:n], []string{"store-secret", "key-secret"}, true)
			require.Error(t, err, "%d bytes of %s", n, name)
		}
	}
}
