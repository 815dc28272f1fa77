package logins

import (
	"cmp"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/config/clientfile"
	"github.com/lockstep-kafka/lockstep/internal/logins/brokerlogin"
	"github.com/lockstep-kafka/lockstep/internal/logins/brokerlogin/krb5conf"
)

func TestLogins(t *testing.T) { all(t, lockstep{}) }

func all(t *testing.T, r reader) {
	for name, part := range map[string]func(*testing.T, reader){
		"truststores": truststores, "keystores": keystores, "host names": hostNames, "chains": chains,
		"JAAS": jaasFiles, "OAuth": oauthSecrets, "krb5.conf": krb5Files,
	} {
		t.Run(name, func(t *testing.T) { part(t, r) })
	}
}

// reader is Kafka or Lockstep. Each method takes the paths of a Java client's files.
type reader interface {
	// dial and accept connect to a port, and do a TLS handshake there as a client of host or as a broker.
	dial(t *testing.T, properties string, port int, host string) error
	accept(t *testing.T, properties string, port int) error
	user(t *testing.T, properties, jaas string) (userAndPassword string, _ error)
	token(t *testing.T, properties string) (string, error)
	realms(t *testing.T, krb5Conf, host string) (string, error)
}

const refused = "refused"

// result is what a case must yield. Kafka has a result of its own only with a reason.
type result struct{ want, kafka, because string }

func both(want string) result { return result{want: want} }

func (x result) check(t *testing.T, r reader, got string, why error) {
	t.Helper()
	require.Equal(t, x.kafka == "", x.because == "", "a difference needs its reason")
	if _, ours := r.(lockstep); !ours {
		x.want = cmp.Or(x.kafka, x.want)
	}
	require.Equal(t, x.want, cmp.Or(got, refused), "%v", why)
}

func write(t *testing.T, name, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), name)
	require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

// properties writes a client's file. Nobody dials its bootstrap address.
func properties(t *testing.T, lines ...string) string {
	t.Helper()
	return write(t, "client.properties", "bootstrap.servers=127.0.0.1:1\nsecurity.protocol=SSL\n"+strings.Join(lines, "\n")+"\n")
}

// lockstep reads files as init does, and uses the result as a running instance does.
type lockstep struct{}

func translate(t *testing.T, files ...string) (config.Source, error) {
	c, err := clientfile.Read(files)
	if err != nil {
		return config.Source{}, err
	}
	dir := t.TempDir() + "/"
	for name, content := range c.Secrets {
		require.NoError(t, os.WriteFile(dir+name, content, 0o600))
	}
	return c.LoginWithSecretsAt(dir), nil
}

func shake(t *testing.T, port int, side func(net.Conn, *tls.Config) *tls.Conn, cfg *tls.Config) error {
	c, err := net.Dial("tcp", net.JoinHostPort("127.0.0.1", strconv.Itoa(port)))
	require.NoError(t, err)
	defer c.Close()
	err = side(c, cfg).HandshakeContext(t.Context())
	if err == nil {
		_, _ = io.Copy(io.Discard, c) // a close with unread bytes would reset the connection
	}
	return err
}

func (lockstep) dial(t *testing.T, properties string, port int, host string) error {
	s, err := translate(t, properties)
	if err != nil {
		return err
	}
	client, err := s.TLS.Client("source")
	if err != nil {
		return err
	}
	return shake(t, port, tls.Client, client.Config(net.JoinHostPort(host, "9093")))
}

func (lockstep) accept(t *testing.T, properties string, port int) error {
	s, err := translate(t, properties)
	if err != nil {
		return err
	}
	server, err := config.ListenerTLS{
		Enabled: true, CertFile: s.TLS.CertFile, KeyFile: s.TLS.KeyFile, PasswordFile: s.TLS.PasswordFile,
		ClientCAFile: s.TLS.CAFile, ClientAuth: config.ClientAuthRequired,
	}.Server("listener")
	if err != nil {
		return err
	}
	return shake(t, port, tls.Server, server.Config())
}

// firstMessage returns what a login sends to a broker.
func firstMessage(t *testing.T, files ...string) (string, error) {
	s, err := translate(t, files...)
	if err != nil {
		return "", err
	}
	m, err := brokerlogin.Mechanism(s.SASL)
	if err != nil {
		return "", err
	}
	_, message, err := m.Authenticate(t.Context(), "broker.test:9093")
	return string(message), err
}

func (lockstep) user(t *testing.T, properties, jaas string) (string, error) {
	message, err := firstMessage(t, properties, jaas)
	return strings.ReplaceAll(strings.TrimPrefix(message, "\x00"), "\x00", " "), err
}

func (lockstep) token(t *testing.T, properties string) (string, error) {
	message, err := firstMessage(t, properties)
	_, token, _ := strings.Cut(strings.TrimRight(message, "\x01"), "auth=Bearer ")
	return token, err
}

func (lockstep) realms(_ *testing.T, path, host string) (string, error) {
	conf, err := krb5conf.Read(path)
	if err != nil {
		return "", err
	}
	realm := conf.LibDefaults.DefaultRealm
	kdcs := strings.ReplaceAll(strings.Join(conf.KDCs(realm), " "), ":88", "") // Java adds the default port later
	return fmt.Sprintf("%s at %s, broker in %s", realm, kdcs, cmp.Or(conf.RealmOf(host), realm)), nil
}
