//go:build long

//test:part swap

package libraries_test

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/oauth"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/test/foreign"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/clients"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
)

// Users with each kind of login work on both clusters, and on the first one again, where a second session stands behind the front's.
// Their clients live through all of it.
func TestSwapToEveryMechanism(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	e := newMixedEstate(ctx, t)
	e.work(ctx, "at first")
	for _, to := range []string{e2e.Standby, e2e.Primary} {
		e.Switch(ctx, "--to", to)
		says(ctx, t, e.Lockstep, allProtected, "status")
		e.work(ctx, "on the "+to)
	}
	assert.Subset(t, []string{"client_eof", "switched"}, e.closedFor(ctx, e.Lockstep))
	assert.Zero(t, e.at[0].cluster.SessionsEnded()+e.at[1].cluster.SessionsEnded(), "sessions were not renewed")
	e.keepsNoSecret(ctx, e.Lockstep, e.at[:]...)
}

// work lets the brokers' sessions run out while the clients are idle, while they are busy, and while their responses are held.
func (e *mixedEstate) work(ctx context.Context, when string) {
	var running sync.WaitGroup
	start := func(step func(*tenant)) {
		for _, u := range e.tenants {
			running.Go(func() { step(u) })
		}
	}
	each := func(what string, step func(*tenant)) {
		start(step)
		running.Wait()
		require.False(e.t, e.t.Failed(), "%s, %s", when, what)
	}
	each("at the beginning", func(u *tenant) {
		u.isItself(ctx)
		u.write(ctx)
		u.commit(ctx)
		u.write(ctx)
		if u.name == "bearer" { // a switch closes the connections whose login has passed, and no others
			u.lost.Store(0)
		}
	})
	backoff.Sleep(ctx, session+time.Second) // with open transactions
	each("after a rest", func(u *tenant) {
		for began := time.Now(); time.Since(began) < session+time.Second; backoff.Sleep(ctx, 100*time.Millisecond) {
			u.send(ctx, u.hasty)
		}
		u.commit(ctx)
	})

	e.Verb(ctx, nil, "pause", "--all")
	var resumed atomic.Bool
	for range 2 { // the second write needs a renewal while the response to the first is held
		start(func(u *tenant) {
			u.send(ctx, u.careful)
			assert.True(e.t, resumed.Load(), "the write of %s was not held", u.name)
		})
		backoff.Sleep(ctx, 2*session/3)
	}
	resumed.Store(true)
	e.Verb(ctx, nil, "resume", "--all")
	running.Wait()
	each("after a hold", func(u *tenant) {
		u.readsAll(ctx)
		u.isItself(ctx)
		assert.Zero(e.t, u.lost.Load(), "%s has lost connections", u.name)
	})
}

// tenant is a user with a topic, a group and a transactional id of its name. Each cluster lets only its principal there use them.
type tenant struct {
	t                          *testing.T
	name                       string
	careful, hasty, transactor *kgo.Client // the first also reads, and the second has acks=0
	sent, lost                 atomic.Int64
	read                       map[string]bool
}

func (u *tenant) OnBrokerDisconnect(kgo.BrokerMetadata, net.Conn) { u.lost.Add(1) }

func (u *tenant) send(ctx context.Context, by *kgo.Client) {
	assert.NoError(u.t, by.ProduceSync(ctx, kgo.StringRecord(strconv.FormatInt(u.sent.Add(1), 10))).FirstErr(), u.name)
}

// write leaves a transaction open.
func (u *tenant) write(ctx context.Context) {
	assert.NoError(u.t, u.transactor.BeginTransaction(), u.name)
	for _, by := range []*kgo.Client{u.careful, u.transactor, u.hasty} {
		u.send(ctx, by)
	}
}

func (u *tenant) commit(ctx context.Context) {
	assert.NoError(u.t, u.transactor.EndTransaction(ctx, kgo.TryCommit), u.name)
}

func (u *tenant) readsAll(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	for int64(len(u.read)) < u.sent.Load() {
		fetched := u.careful.PollFetches(ctx)
		if !assert.NoError(u.t, fetched.Err(), "%s has read %d of %d", u.name, len(u.read), u.sent.Load()) {
			return
		}
		for r := range fetched.RecordsAll() {
			assert.False(u.t, u.read[string(r.Value)], "%s has read %s twice", u.name, r.Value)
			u.read[string(r.Value)] = true
		}
	}
}

// isItself asks which topics the broker shows. Any other principal would see another one, or all of them.
func (u *tenant) isItself(ctx context.Context) {
	answer, err := kmsg.NewPtrMetadataRequest().RequestWith(ctx, u.careful)
	if assert.NoError(u.t, err, u.name) && u.name != anonymous && assert.Len(u.t, answer.Topics, 1, u.name) {
		assert.Equal(u.t, u.name, *answer.Topics[0].Topic)
	}
}

// anonymous is the tenant without a login. Like the test and the brokers, it may do everything.
const anonymous = "anonymous"

// mixedEstate has two clusters with swap, and three fronts. Each leads to another listener of the brokers.
type mixedEstate struct {
	*swapRig
	*e2e.Lockstep
	at      [2]*secureSite
	kdc     *testkafka.KDC
	issuer  string // of tokens
	tenants []*tenant
}

func newMixedEstate(ctx context.Context, t *testing.T) *mixedEstate {
	e := &mixedEstate{swapRig: newSwapRig(t), kdc: testkafka.StartKDC(t), issuer: tokenEndpoint(t)}
	t.Setenv("AWS_REGION", "eu-west-1") // a signature needs one, and the broker's host names none
	forTokens, keytab := e.ports(), e.kdc.Add("kafka/127.0.0.1")
	for side, name := range []string{e2e.Primary, e2e.Standby} {
		e.at[side] = e.broker(ctx, e.withEveryMechanism(ctx, name, forTokens.Addr(side), keytab),
			true, loginOf(scram, name+"-certified"), loginOf("PLAIN", name+"-plain"))
	}
	const passing = "at: {primary: {port: %d, plaintext: %[3]t, client_logins: pass}, standby: {port: %[2]d, plaintext: %t, client_logins: pass}}"
	swapped, swappedFront := e.front(e.frontTLS("client_auth: optional", "client_ca_file: "+e.authority))
	tokens, tokensFront := e.front(e.frontTLS(), fmt.Sprintf(passing, forTokens.First, forTokens.First+1, false))
	open, openFront := e.front(fmt.Sprintf(passing, portOf(e.at[0].cluster.Addr(1)), portOf(e.at[1].cluster.Addr(1)), true))

	// All clients of the first front show one certificate, which counts only for that without SASL.
	certified := e.tls()
	certified.Certificates = []tls.Certificate{e.ca.Certificate(t, "certified")}
	entries := []string{`  - at: {primary: {principal: "User:bearer"}, standby: {principal: "User:bearer"}}`}
	options := map[string][]kgo.Opt{
		"bearer": {
			kgo.SeedBrokers(tokens), kgo.DialTLSConfig(e.tls()),
			kgo.SASL(oauth.Auth{Token: testkafka.Token("bearer", time.Hour)}.AsMechanism()),
		},
		anonymous: {kgo.SeedBrokers(open)},
	}
	e.allow(ctx, "bearer", "bearer", "bearer")
	e.allow(ctx, anonymous)
	for name, mechanism := range map[string]string{
		"certified": scram,
		"plain":     "PLAIN",
		"oauth":     "OAUTHBEARER",
		"kerberos":  "GSSAPI",
		"iam":       "AWS_MSK_IAM",
	} {
		client := "subject: CN=certified"
		first := loginOf(mechanism, "primary-"+name)
		second := loginOf(mechanism, "standby-"+name)
		options[name] = []kgo.Opt{kgo.SeedBrokers(swapped), kgo.DialTLSConfig(certified)}
		if name != "certified" {
			l := loginOf(scram256, name)
			client, options[name] = e.password(l), append(options[name], kgo.SASL(mechanismOf(l, "")))
		}
		entries = append(entries, entry(client, [2]string{e.anyAccount(first), e.anyAccount(second)}))
		e.allow(ctx, name, first.User, second.User)
	}
	e.Lockstep = e.pair(&binary, e.at, entries, swappedFront, tokensFront, openFront)
	e.WaitSwitchable(ctx, "--to", e2e.Standby)
	e.protect(ctx, e.Lockstep)
	for name, o := range options {
		e.tenants = append(e.tenants, newTenant(t, name, o))
	}
	return e
}

func newTenant(t *testing.T, name string, options []kgo.Opt) *tenant {
	u := &tenant{t: t, name: name, read: map[string]bool{}}
	client := func(more ...kgo.Opt) *kgo.Client {
		// The library must close no connection by itself.
		more = append(more, kgo.WithHooks(u), kgo.DefaultProduceTopic(name),
			kgo.ConnIdleTimeout(15*time.Minute), kgo.ProduceRequestTimeout(time.Minute))
		cl, err := kgo.NewClient(append(more, options...)...)
		require.NoError(t, err)
		t.Cleanup(cl.Close)
		return cl
	}
	u.careful = client(kgo.ConsumeTopics(name), kgo.ConsumerGroup(name), kgo.FetchIsolationLevel(kgo.ReadCommitted()))
	u.hasty, u.transactor = client(kgo.RequiredAcks(kgo.NoAck()), kgo.DisableIdempotentWrite()), client(kgo.TransactionalID(name))
	return u
}

// allow creates a tenant's topic, and the ACLs of its user at each cluster.
func (e *mixedEstate) allow(ctx context.Context, name string, users ...string) {
	require.NoError(e.t, content.CreateTopic(ctx, e.at[0].cluster.Bootstrap(), name, 1, nil))
	for side, user := range users {
		adm, _ := adminOf(e.t, e.at[side].cluster.Addr(1))
		made, err := adm.CreateACLs(ctx, kadm.NewACLs().Topics(name).Groups(name).TransactionalIDs(name).
			ResourcePatternType(kadm.ACLPatternLiteral).Allow("User:"+user).AllowHosts("*").Operations(kadm.OpAll))
		require.NoError(e.t, err)
		for _, m := range made {
			require.NoError(e.t, m.Err)
		}
	}
}

// anyAccount is account for all mechanisms.
func (e *mixedEstate) anyAccount(l foreign.Login) string {
	var keys string
	switch l.Mechanism {
	case "OAUTHBEARER":
		keys = fmt.Sprintf("oauth: {token_url: %q, client_id: %s, client_secret_file: %q}", e.issuer, l.User, e.file(l.User, l.Password))
	case "GSSAPI":
		keys = fmt.Sprintf("username: %s, kerberos: {keytab_file: %q, config_file: %q}", l.User, e.kdc.Add(l.User), e.kdc.Config)
	case "AWS_MSK_IAM":
		keys = fmt.Sprintf("aws: {credentials_file: %q}",
			e.file(l.User, "[default]", "aws_access_key_id="+l.User, "aws_secret_access_key="+l.Password))
	default:
		return e.account(l)
	}
	return fmt.Sprintf("principal: 'User:%s', sasl: {mechanism: %s, %s}", l.User, l.Mechanism, keys)
}

// tokenEndpoint issues tokens that run out several times in the test.
func tokenEndpoint(t *testing.T) (url string) {
	const life = 3 * session
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		id, secret, _ := r.BasicAuth()
		if secret != canary+id {
			http.Error(w, "no", http.StatusUnauthorized)
			return
		}
		w.Header().Set("Content-Type", "application/json")
		_, _ = fmt.Fprintf(w, `{"access_token": %q, "token_type": "Bearer", "expires_in": %d}`, testkafka.Token(id, life), life/time.Second)
	}))
	t.Cleanup(server.Close)
	return server.URL
}

// withEveryMechanism also gives a broker an authorizer, and a listener for OAUTHBEARER alone.
func (e *mixedEstate) withEveryMechanism(ctx context.Context, name, forTokens, keytab string) testkafka.Options {
	source, err := os.ReadFile("testdata/MockIam.java")
	require.NoError(e.t, err)
	libs, err := testkafka.Libs(ctx, testkafka.DefaultVersion)
	require.NoError(e.t, err)
	classes, err := clients.Compile(ctx, libs, map[string]string{"MockIam.java": string(source)})
	require.NoError(e.t, err)
	return testkafka.Options{
		Name: name, Classes: classes, JVMArgs: []string{"-Djava.security.krb5.conf=" + e.kdc.Config, "-Diam.secret=" + canary},
		Listeners: []testkafka.Listener{{Name: "TOKENS", Protocol: "SASL_SSL", Listen: forTokens, Advertised: forTokens}},
		Props: map[string]string{
			"authorizer.class.name":      "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
			"super.users":                "User:ANONYMOUS;User:lockstep",
			"sasl.kerberos.service.name": "kafka",

			secureListener + "sasl.enabled.mechanisms":      "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512,OAUTHBEARER,GSSAPI,AWS_MSK_IAM",
			secureListener + "oauthbearer.sasl.jaas.config": unsecuredTokens,
			secureListener + "gssapi.sasl.jaas.config":      testkafka.KerberosJAAS("kafka/127.0.0.1", keytab),
			secureListener + "aws_msk_iam.sasl.jaas.config": "MockIam required;",

			"listener.name.tokens.sasl.enabled.mechanisms":      "OAUTHBEARER",
			"listener.name.tokens.oauthbearer.sasl.jaas.config": unsecuredTokens,
		},
	}
}
