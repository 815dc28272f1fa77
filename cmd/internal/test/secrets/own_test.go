package secrets

import (
	"crypto/tls"
	"fmt"
	"io"
	"log"
	"net/http"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/plain"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf/tlstest"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
)

// brokersSASL gives the brokers an administrator, and Lockstep a user whose password is "first".
func (r *rig) brokersSASL() {
	r.write("password", "first")
	r.plan.Fake = append(r.plan.Fake, kfake.EnableSASL(), kfake.Superuser("PLAIN", "admin", "admin"),
		kfake.Superuser("SCRAM-SHA-256", "lockstep", "first"))
	r.plan.ClusterKeys += ", sasl: {mechanism: SCRAM-SHA-256, username: lockstep, password_file: @/password}"
	r.direct = append(r.direct, kgo.SASL(plain.Auth{User: "admin", Pass: "admin"}.AsMechanism()))
}

// setPassword changes a user's at both clusters.
func (r *rig) setPassword(user, password string) {
	for _, s := range r.in.Sites {
		admin := kadm.NewClient(r.Client(r.Host, s.Cluster.Addr(0), r.direct...))
		altered, err := admin.AlterUserSCRAMs(r.Context(), nil, []kadm.UpsertSCRAM{
			{User: user, Mechanism: kadm.ScramSha256, Iterations: 4096, Password: password},
		})
		require.NoError(r, err)
		require.NoError(r, altered.Error())
	}
}

func ownPassword(t *testing.T, stated []time.Duration) {
	inEachForm(t, func(r *rig) {
		r.brokersSASL()
		r.start()
		r.setPassword("lockstep", "second")
		r.write("password", "second")
		require.True(r, r.copied(5*time.Second), "a rotation disturbs the copying")
		r.dropConnections()
		r.copies()

		r.write("password", "# renewed in May", "second")
		r.reports("has several lines", "")
		r.dropConnections()
		r.copies()

		r.setPassword("lockstep", "third")
		r.dropConnections()
		require.False(r, r.copied(3*time.Minute), "the play needs refused logins")
		r.write("password", "third")
		time.Sleep(stated[0])
		logged := len(r.node.ReadLog())
		r.copies()
		require.NotContains(r, r.node.ReadLog()[logged:], "the last login was not accepted")
	})
}

func ownCertificate(t *testing.T, stated []time.Duration) {
	inEachForm(t, func(r *rig) {
		r.brokersTLS()
		r.start()
		next := tlstest.NewCA(r)
		next.Files(r, r.dir, "own", "lockstep")
		time.Sleep(stated[0])
		require.True(r, r.copied(5*time.Second), "a rotation disturbs the copying")
		r.seen()
		r.dropConnections()
		r.copies()
		time.Sleep(time.Minute)
		seen := r.seen()
		require.NotEmpty(r, seen)
		for _, c := range seen {
			require.True(r, signedBy(c, next))
		}

		r.remove("own.key")
		r.reports("key_file: no such file", "")
		r.dropConnections()
		r.copies()
	})
}

func brokerCA(t *testing.T, stated []time.Duration) {
	inEachForm(t, func(r *rig) {
		r.brokersTLS()
		r.start()
		before := r.open(nil)
		next := tlstest.NewCA(r)
		r.write("brokers.pem", string(next.PEM))
		time.Sleep(stated[0])
		r.refused(nil)
		require.NoError(r, r.ask(before))

		r.signBrokers(next)
		r.open(nil)
		r.dropConnections()
		r.copies()
	})
}

// The fake brokers know none of the remaining mechanisms, so their plays read what a login sends.

// maker makes Lockstep's own login, or one for a user.
type maker func(config.SASL) (sasl.Mechanism, error)

func (r *rig) mechanism(newLogin maker, s config.SASL) sasl.Mechanism {
	m, err := newLogin(s)
	require.NoError(r, err)
	return m
}

// sent returns the first message of a login, or its error. It connects to nothing.
func (r *rig) sent(m sasl.Mechanism) string {
	return r.sentTo(m, "b-1.test.kafka.eu-west-1.amazonaws.com:9098") // AWS signs the region in this name.
}

func (r *rig) sentTo(m sasl.Mechanism, broker string) string {
	session, message, err := m.Authenticate(r.Context(), broker)
	if err != nil {
		return "error: " + err.Error()
	}
	if throttled, ok := session.(kconn.FailureObserver); ok { // A user's next login would wait for the end of this one.
		throttled.Failed(io.EOF, false)
	}
	return string(message)
}

func (newLogin maker) tokenFile(t *testing.T, _ []time.Duration) {
	run(t, func(r *rig) {
		r.write("token", "first")
		m := r.mechanism(newLogin, config.SASL{Mechanism: "OAUTHBEARER", OAuth: config.OAuth{TokenFile: r.path("token")}})
		require.Contains(r, r.sent(m), "Bearer first")
		r.write("token", "second")
		require.Contains(r, r.sent(m), "Bearer second")
		r.write("token")
		require.Contains(r, r.sent(m), "error: sasl.oauth.token_file")
	})
}

// tokenEndpoint starts one whose tokens last for 100 s, and are named after the secret that asked for them.
func (r *rig) tokenEndpoint(cert *atomic.Pointer[tls.Certificate]) (url string) {
	ln, err := r.Host.Listen("tcp", "127.0.3.1:443")
	require.NoError(r, err)
	server := &http.Server{ErrorLog: log.New(io.Discard, "", 0), Handler: http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		_, secret, _ := q.BasicAuth()
		w.Header().Set("Content-Type", "application/json")
		fmt.Fprintf(w, `{"access_token": "of-%s", "token_type": "Bearer", "expires_in": 100}`, secret)
	})}
	settings := &tls.Config{GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return cert.Load(), nil }}
	go func() { _ = server.Serve(tls.NewListener(ln, settings)) }()
	r.Cleanup(func() { _ = server.Close() })
	return "https://127.0.3.1/token"
}

func (newLogin maker) clientSecret(t *testing.T, _ []time.Duration) {
	run(t, func(r *rig) {
		var cert atomic.Pointer[tls.Certificate]
		change := func(secret string) {
			ca := tlstest.NewCA(r)
			cert.Store(new(ca.Certificate(r, "endpoint", "127.0.3.1")))
			r.write("endpoint.pem", string(ca.PEM))
			r.write("secret", secret)
		}
		change("first")
		m := r.mechanism(newLogin, config.SASL{Mechanism: "OAUTHBEARER", OAuth: config.OAuth{
			TokenURL: r.tokenEndpoint(&cert), ClientID: "lockstep", ClientSecretFile: r.path("secret"), CAFile: r.path("endpoint.pem"),
		}})
		require.Contains(r, r.sent(m), "Bearer of-first")
		change("second")
		time.Sleep(79 * time.Second)
		require.Contains(r, r.sent(m), "Bearer of-first")
		time.Sleep(2 * time.Second)
		require.Contains(r, r.sent(m), "Bearer of-second")

		r.remove("secret")
		time.Sleep(99 * time.Second)
		require.Contains(r, r.sent(m), "Bearer of-second")
		time.Sleep(2 * time.Second)
		require.Contains(r, r.sent(m), "error: sasl.oauth.client_secret_file")
	})
}

func awsKeys(id string) string {
	return "[default]\naws_access_key_id = " + id + "\naws_secret_access_key = key"
}

func (newLogin maker) awsFile(t *testing.T, _ []time.Duration) {
	run(t, func(r *rig) {
		r.write("keys", awsKeys("first"))
		m := r.mechanism(newLogin, config.SASL{Mechanism: "AWS_MSK_IAM", AWS: config.AWS{CredentialsFile: r.path("keys")}})
		require.Contains(r, r.sent(m), `"first/`)
		r.write("keys", awsKeys("second"))
		require.Contains(r, r.sent(m), `"second/`)
		r.write("keys")
		require.Contains(r, r.sent(m), "error: sasl.aws.credentials_file")
	})
}

func (newLogin maker) awsProfile(t *testing.T, stated []time.Duration) {
	path := filepath.Join(t.TempDir(), "credentials")
	t.Setenv("AWS_SHARED_CREDENTIALS_FILE", path)
	run(t, func(r *rig) {
		tlstest.Write(r, path, []byte(awsKeys("first")))
		m := r.mechanism(newLogin, config.SASL{Mechanism: "AWS_MSK_IAM"})
		require.Contains(r, r.sent(m), `"first/`)
		tlstest.Write(r, path, []byte(awsKeys("second")))
		time.Sleep(stated[0])
		require.Contains(r, r.sent(m), `"second/`)
	})
}
