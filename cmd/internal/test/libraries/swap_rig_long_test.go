//go:build long

package libraries_test

import (
	"context"
	"crypto/tls"
	"encoding/base64"
	"fmt"
	"maps"
	"net/http"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf/tlstest"
	"github.com/lockstep-kafka/lockstep/internal/test/await"
	"github.com/lockstep-kafka/lockstep/internal/test/foreign"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

const (
	// session is how long a broker lets a login last, where Lockstep makes it for a client.
	session         = 6 * time.Second
	scram256        = "SCRAM-SHA-256"
	secureListener  = "listener.name.secure."
	kafkaModules    = "org.apache.kafka.common.security."
	unsecuredTokens = kafkaModules + `oauthbearer.OAuthBearerLoginModule required unsecuredLoginStringClaim_sub="broker";`
)

// swapRig has the files of an installation that swaps logins.
type swapRig struct {
	t                   *testing.T
	ca                  *tlstest.CA
	dir, authority, own string
	site                string
}

func newSwapRig(t *testing.T) *swapRig {
	testkafka.Require(t)
	r := &swapRig{t: t, ca: tlstest.NewCA(t), dir: t.TempDir()}
	r.authority, r.own = r.file("ca.pem", string(r.ca.PEM)), r.account(loginOf(scram256, "lockstep"))
	return r
}

func loginOf(mechanism, user string) foreign.Login {
	return foreign.Login{Mechanism: mechanism, User: user, Password: canary + user}
}

func (r *swapRig) file(name string, lines ...string) (path string) {
	path = filepath.Join(r.dir, name)
	tlstest.Write(r.t, path, []byte(strings.Join(lines, "\n")+"\n"))
	return path
}

func (r *swapRig) tls() *tls.Config { return &tls.Config{RootCAs: r.ca.Pool} }

func (r *swapRig) ports() *testkafka.Ports {
	ports, err := testkafka.ReservePorts(4)
	require.NoError(r.t, err)
	r.t.Cleanup(ports.Release)
	return ports
}

// password writes it into a file with the user's name, and returns the keys for both.
func (r *swapRig) password(l foreign.Login) string {
	return fmt.Sprintf("username: %s, password_file: %q", l.User, r.file(l.User, l.Password))
}

func (r *swapRig) account(l foreign.Login) string {
	return fmt.Sprintf("sasl: {mechanism: %s, %s}", l.Mechanism, r.password(l))
}

// entry takes the keys of a client, and those of its accounts at the primary and the standby.
func entry(client string, at [2]string) string {
	return fmt.Sprintf("  - {client: {%s}, at: {primary: {%s}, standby: {%s}}}", client, at[0], at[1])
}

// users writes the file, and returns the line of the configuration that names it.
func (r *swapRig) users(entries ...string) string {
	return fmt.Sprintf("users_file: %q\n", r.file("users.yaml", append([]string{"users:"}, entries...)...))
}

// front returns a listener's address, and its item in the configuration.
func (r *swapRig) front(keys ...string) (address, item string) {
	p := r.ports()
	return p.Addr(0), fmt.Sprintf("{address: %q, broker_ports: %d-%d, %s}", p.Addr(0), p.First+1, p.First+3, strings.Join(keys, ", "))
}

func (r *swapRig) frontTLS(keys ...string) string {
	cert, key := r.ca.Files(r.t, r.t.TempDir(), "front", "front", "127.0.0.1")
	return fmt.Sprintf("tls: {enabled: true, cert_file: %q, key_file: %q, %s}", cert, key, strings.Join(keys, ", "))
}

// secureSite is a cluster with a listener for SASL_SSL. Its own listener stays open, for the test.
type secureSite struct {
	site
	address string
	item    string // among the configuration's clusters
}

// broker adds that listener to the options. The sessions of SCRAM-SHA-256 have no end, and Lockstep uses that for itself. So each
// one that the broker ends is a client's.
func (r *swapRig) broker(ctx context.Context, o testkafka.Options, swaps bool, logins ...foreign.Login) *secureSite {
	ports := r.ports()
	s := &secureSite{site: site{name: o.Name}, address: ports.Addr(0)}
	plain := kafkaModules + "plain.PlainLoginModule required"
	salted := []foreign.Login{loginOf(scram256, "lockstep")}
	for _, l := range logins {
		if l.Mechanism == "PLAIN" {
			plain += fmt.Sprintf(" user_%s=%q", l.User, l.Password)
		} else {
			salted = append(salted, l)
		}
	}
	cert, key := r.ca.Issue(r.t, o.Name, "127.0.0.1")
	props := patient("ssl.keystore.type", "PEM", "ssl.keystore.location", r.file(o.Name+".pem", string(key), string(cert)),
		secureListener+"sasl.enabled.mechanisms", "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512", secureListener+"plain.sasl.jaas.config", plain+";",
		secureListener+"scram-sha-256.sasl.jaas.config", kafkaModules+"scram.ScramLoginModule required;",
		secureListener+"scram-sha-512.sasl.jaas.config", kafkaModules+"scram.ScramLoginModule required;",
		secureListener+"scram-sha-256.connections.max.reauth.ms", "0")
	way := "pass"
	if swaps {
		way = "swap"
		props[secureListener+"connections.max.reauth.ms"] = fmt.Sprint(session.Milliseconds())
	}
	maps.Copy(props, o.Props)
	o.Props, o.JVMArgs = props, append(o.JVMArgs, testkafka.LogSessions)
	for i := range max(o.Brokers, 1) {
		o.Listeners = append(o.Listeners, testkafka.Listener{
			Name:       "SECURE",
			Broker:     i + 1,
			Protocol:   "SASL_SSL",
			Listen:     ports.Addr(i),
			Advertised: ports.Addr(i),
		})
	}
	s.cluster = testkafka.Start(r.t, o)
	s.item = fmt.Sprintf("{name: %s, bootstrap: [%q], tls: {enabled: true, ca_file: %q}, %s, client_logins: %s}",
		o.Name, s.address, r.authority, r.own, way)
	r.setSCRAM(ctx, s, salted...)
	return s
}

// setSCRAM waits until the broker accepts the last login, and so all of them.
func (r *swapRig) setSCRAM(ctx context.Context, at *secureSite, logins ...foreign.Login) {
	adm, _ := adminOf(r.t, at.cluster.Addr(1))
	for _, l := range logins { // a request may name a user only once
		mechanism := map[string]kadm.ScramMechanism{scram256: kadm.ScramSha256, scram: kadm.ScramSha512}[l.Mechanism]
		made, err := adm.AlterUserSCRAMs(ctx, nil, []kadm.UpsertSCRAM{
			{User: l.User, Mechanism: mechanism, Iterations: 4096, Password: l.Password},
		})
		require.NoError(r.t, err)
		require.NoError(r.t, made.Error())
	}
	soon().Until(ctx, r.t, "the broker knows the passwords", func() bool { return r.serves(ctx, at.address, logins[len(logins)-1]) })
}

func soon() await.Poll { return await.Poll{Every: 200 * time.Millisecond, Limit: time.Minute} }

// pair starts one instance before two clusters, at the rig's site if it has one.
func (r *swapRig) pair(built *e2e.Binary, at [2]*secureSite, entries []string, fronts ...string) *e2e.Lockstep {
	return e2e.Start(r.t, built, e2e.Setup{Site: r.site, Source: at[0].cluster, Destination: at[1].cluster, Config: func(string) string {
		return r.users(entries...) +
			fmt.Sprintf("listeners: [%s]\nclusters: [%s, %s]\n", strings.Join(fronts, ", "), at[0].item, at[1].item) +
			"mirrors: [{name: dc1, topics: {include: ['.*']}}]\nlimits: {drain_timeout: 1s}\n"
	}})
}

// protect switches zero loss on, for every topic and transaction.
func (r *swapRig) protect(ctx context.Context, l *e2e.Lockstep) {
	l.EditFile(strings.NewReplacer("name: dc1,", "name: dc1, zero_loss: {transactions: true},").Replace)
	l.Reload()
	says(ctx, r.t, l, allProtected, "status")
}

const allProtected = "Transactions are protected"

// closedFor returns each reason for which Lockstep has seen a client's connection end.
func (r *swapRig) closedFor(ctx context.Context, l *e2e.Lockstep) (reasons []string) {
	_, metrics, err := l.Get(ctx, "/metrics")
	require.NoError(r.t, err)
	for _, m := range regexp.MustCompile(`lockstep_closed_connections_total\{.*reason="(\w+)".*\} [1-9]`).FindAllStringSubmatch(metrics, -1) {
		reasons = append(reasons, m[1])
	}
	require.NotEmpty(r.t, reasons)
	return reasons
}

// keepsNoSecret searches the admin API, the ledgers and the log for passwords, SCRAM's proofs, tokens and signatures.
func (r *swapRig) keepsNoSecret(ctx context.Context, l *e2e.Lockstep, sites ...*secureSite) {
	kept := map[string]string{}
	paths := []string{"/metrics", "/v1/status", "/v1/verdict", "/v1/overview", "/v1/instances"}
	if len(sites) == 2 {
		paths = append(paths, "/v1/clusters", "/v1/switch/check?to=standby")
	}
	for _, path := range paths {
		code, body, err := l.Get(ctx, path)
		require.NoError(r.t, err)
		assert.Equal(r.t, http.StatusOK, code, "%s: %.200s", path, body)
		kept[path] = body
	}
	for _, at := range sites {
		kept["the ledger of the "+at.name] = ledgerText(ctx, r.t, at.cluster)
	}
	kept["the log"] = l.Log()
	assert.True(r.t, strings.Contains(kept["the log"], "DEBUG"), "the log has another level")
	for name, text := range kept {
		assert.NotEmpty(r.t, text, name)
		for _, secret := range []string{
			canary, base64.StdEncoding.EncodeToString([]byte(canary[:6])), "c=biws,", testkafka.Token("", 0)[:20], "x-amz-signature",
		} {
			assert.False(r.t, strings.Contains(text, secret), "%s has %q", name, secret)
		}
	}
}
