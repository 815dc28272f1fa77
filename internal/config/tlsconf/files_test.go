package tlsconf_test

import (
	"crypto/tls"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf"
	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf/tlstest"
)

// look reloads several times, and returns all that is told.
func look(r tlsconf.Reloader, times int) (told error) {
	for range times {
		_, err := r.Reload()
		told = errors.Join(told, err)
	}
	return told
}

// twoAuthorities is a listener that trusts both.
type twoAuthorities struct {
	*tlsconf.Server
	first, second *tlstest.CA
	caFile, key   string
}

func newTwoAuthorities(t *testing.T) twoAuthorities {
	dir := t.TempDir()
	l := twoAuthorities{first: tlstest.NewCA(t), second: tlstest.NewCA(t), caFile: filepath.Join(dir, "ca.pem")}
	tlstest.Write(t, l.caFile, slices.Concat(l.first.PEM, l.second.PEM))
	cert, key := l.first.Files(t, dir, "server", "server", "a.test")
	server, err := tlsconf.NewServer("listener", tlsconf.ServerOptions{
		CommonOptions: tlsconf.CommonOptions{CAFile: l.caFile, CertFile: cert, KeyFile: key}, ClientAuth: tlsconf.RequireClientCert,
	})
	require.NoError(t, err)
	l.Server, l.key = server, key
	return l
}

func (l twoAuthorities) admits(t *testing.T, ca *tlstest.CA) bool {
	_, _, err := handshake(t, l.Config(), &tls.Config{
		RootCAs:      l.first.Pool,
		ServerName:   "a.test",
		Certificates: []tls.Certificate{ca.Certificate(t, "client")},
	})
	return err == nil
}

func TestAHalfWrittenFileRemovesNoAuthority(t *testing.T) {
	l := newTwoAuthorities(t)
	tlstest.Write(t, l.caFile, l.first.PEM)
	require.NoError(t, look(l, 1))
	require.True(t, l.admits(t, l.second), "one look finds only the first certificate")

	for want, content := range map[string][]byte{
		"ends in the middle of a PEM block": slices.Concat(l.first.PEM, l.second.PEM[:100]),
		"holds no PEM certificate":          []byte("<html>Bad Gateway</html>"),
	} {
		tlstest.Write(t, l.caFile, content)
		require.ErrorContains(t, look(l, 100), want)
		require.ErrorContains(t, l.LoadError(), want)
		require.True(t, l.admits(t, l.second), want)
	}
	tlstest.Write(t, l.caFile, slices.Concat(l.first.PEM, l.second.PEM))
	require.NoError(t, look(l, 1))
	require.NoError(t, l.LoadError())
}

func TestABrokenKeyDelaysNoRemoval(t *testing.T) {
	l := newTwoAuthorities(t)
	require.NoError(t, os.Remove(l.key))
	tlstest.Write(t, l.caFile, l.first.PEM)
	require.ErrorContains(t, look(l, 2), "key_file")
	require.True(t, l.admits(t, l.first))
	require.False(t, l.admits(t, l.second))
}

func TestTheLastAuthorityCanBeRemoved(t *testing.T) {
	stored := func(name string) []byte {
		b, err := os.ReadFile(filepath.Join("testdata", name))
		require.NoError(t, err)
		return b
	}
	for name, content := range map[string][]byte{
		"deleted":   nil,
		"emptied":   {},
		"a comment": []byte("\ufeff# none at present\r\n"),
		"JKS":       stored("emptied.jks"),
		"PKCS12":    stored("emptied.p12"),
	} {
		l := newTwoAuthorities(t)
		tlstest.Write(t, l.caFile, content)
		if content == nil {
			require.NoError(t, os.Remove(l.caFile))
		}
		require.Error(t, look(l, 14), name)
		require.True(t, l.admits(t, l.first), name)
		require.ErrorContains(t, look(l, 1), "no client's certificate is accepted any more", name)
		require.False(t, l.admits(t, l.first), name)

		tlstest.Write(t, l.caFile, slices.Concat(l.first.PEM, l.second.PEM))
		require.NoError(t, look(l, 2), name)
		require.True(t, l.admits(t, l.first), name)
	}
}

func TestClientsNeverGetLockstepsSubjectByAReload(t *testing.T) {
	dir, ca := t.TempDir(), tlstest.NewCA(t)
	load := func(name string, own *tlsconf.Client) *tlsconf.Client {
		cert, key := ca.Files(t, dir, name, name)
		c, err := tlsconf.NewClient(name, tlsconf.ClientOptions{
			CommonOptions: tlsconf.CommonOptions{CertFile: cert, KeyFile: key},
			Own:           own,
		})
		require.NoError(t, err)
		return c
	}
	own := load("lockstep", nil)
	clients := load("clients", own)
	ca.Files(t, dir, "clients", "lockstep")
	require.ErrorIs(t, look(clients, 3), tlsconf.ErrOwnCertificate)
	require.Equal(t, "CN=clients", clients.Subject())

	ca.Files(t, dir, "lockstep", "another")
	require.NoError(t, look(own, 2))
	require.NoError(t, look(clients, 1))
	require.Equal(t, "CN=lockstep", clients.Subject())
}
