//go:build long

//test:part logins

package e2e_test

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/plain"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/config/tlsconf/tlstest"
	"github.com/lockstep-kafka/lockstep/internal/test/await"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
)

// renamedSites has the users alice and bob, and alice's clients are a wave. The new cluster calls her sa-1 and him alice, so a rule that
// kept its name would be the wrong user's.
type renamedSites struct {
	*e2e.Lockstep
	t        *testing.T
	ca       *tlstest.CA
	old, new *testkafka.Cluster
	topics   []string
}

func startRenamedSites(ctx context.Context, t *testing.T) *renamedSites {
	s, dir := &renamedSites{t: t, ca: tlstest.NewCA(t), topics: []string{"alices", "bobs", "common", "later"}}, t.TempDir()
	cluster := func(name, jaas string) (*testkafka.Cluster, string) {
		return saslKafka(t, s.ca, dir, name, map[string]string{
			"authorizer.class.name": guarded["authorizer.class.name"], "super.users": "User:ANONYMOUS;User:lockstep",
			"listener.name.secure.plain.sasl.jaas.config": `org.apache.kafka.common.security.plain.PlainLoginModule required user_lockstep="own" ` + jaas + ";",
		})
	}
	var oldAddr, newAddr string
	s.old, oldAddr = cluster("old", `user_alice="of-alice" user_bob="of-bob"`)
	s.new, newAddr = cluster("new", `user_sa-1="key1" user_alice="key2"`)
	for _, topic := range s.topics {
		require.NoError(t, content.CreateTopic(ctx, s.old.Bootstrap(), topic, 1, nil))
		appendBatch(ctx, t, s.old.Bootstrap(), topic, "k=v")
	}
	for _, secret := range []string{"own", "of-alice", "of-bob", "key1", "key2"} {
		tlstest.Write(t, filepath.Join(dir, secret), []byte(secret))
	}
	tlstest.Write(t, filepath.Join(dir, "ca.pem"), s.ca.PEM)
	s.ca.Files(t, dir, "server", "lockstep", "127.0.0.1")
	tlstest.Write(t, filepath.Join(dir, "users.yaml"), []byte(`users:
  - {client: {username: alice, password_file: of-alice}, at: {new: {sasl: {mechanism: PLAIN, username: sa-1, password_file: key1}}}}
  - {client: {username: bob, password_file: of-bob}, at: {new: {sasl: {mechanism: PLAIN, username: alice, password_file: key2}}}}
`))
	const own = "tls: {enabled: true, ca_file: DIR/ca.pem}, sasl: {mechanism: PLAIN, username: lockstep, password_file: DIR/own}"
	s.Lockstep = e2e.Start(t, &binary, e2e.Setup{Source: s.old, Destination: s.new, Config: func(bootstrap string) string {
		return strings.ReplaceAll(fmt.Sprintf(`listeners: [{address: %q, broker_ports: %s, tls: {enabled: true, cert_file: DIR/server.crt, key_file: DIR/server.key}}]
clusters: [{name: old, bootstrap: [%q], %s}, {name: new, bootstrap: [%q], %[4]s, client_logins: swap}]
users_file: DIR/users.yaml
mirrors:
  - name: dc1
    topics: {include: [".*"]}
    metadata_refresh: 1s
    acls: {enabled: true, writes_at_once: true}
    waves: [{name: early, clients: {ids: [alice]}, topics: [alices]}]
limits: {drain_timeout: 1s}
`, bootstrap, brokerPorts(t, bootstrap), oldAddr, own, newAddr), "DIR", dir)
	}})
	return s
}

func (s *renamedSites) client(user string, more ...kgo.Opt) *kgo.Client {
	cl, err := kgo.NewClient(append(more, kgo.SeedBrokers(s.Bootstrap()),
		kgo.ClientID(user), kgo.DialTLSConfig(&tls.Config{RootCAs: s.ca.Pool}),
		kgo.SASL(plain.Auth{User: user, Pass: "of-" + user}.AsMechanism()))...)
	require.NoError(s.t, err)
	return cl
}

// mayRead expects a user to write its own topic through the front, to read it and some others, and to be refused at the rest.
func (s *renamedSites) mayRead(ctx context.Context, user string, others ...string) {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	for _, topic := range s.topics {
		cl := s.client(user, kgo.ConsumeTopics(topic))
		got := cl.PollFetches(ctx)
		cl.Close()
		if topic == user+"s" || slices.Contains(others, topic) {
			require.NotEmpty(s.t, got.Records(), "%s reads %s: %v", user, topic, got.Err())
		} else {
			require.ErrorIs(s.t, got.Err(), kerr.TopicAuthorizationFailed, "%s reads %s", user, topic)
		}
	}
	cl := s.client(user)
	defer cl.Close()
	require.NoError(s.t, cl.ProduceSync(ctx, &kgo.Record{Topic: user + "s"}).FirstErr())
}

// setQuota sets that of a user, or of a user with a client id.
func (s *renamedSites) setQuota(ctx context.Context, at *testkafka.Cluster, rate float64, names ...string) {
	e := kadm.AlterClientQuotaEntry{Ops: []kadm.AlterClientQuotaOp{{Key: "producer_byte_rate", Value: rate}}}
	for i, name := range names {
		e.Entity = append(e.Entity, kadm.ClientQuotaEntityComponent{Type: []string{"user", "client-id"}[i], Name: &name})
	}
	altered, err := adminOf(s.t, at).AlterClientQuotas(ctx, []kadm.AlterClientQuotaEntry{e})
	require.NoError(s.t, err)
	require.NoError(s.t, altered[0].Err)
}

// comesTo waits until a cluster has exactly these quotas, and so many rules.
func (s *renamedSites) comesTo(ctx context.Context, at *testkafka.Cluster, rules int, quotas map[string]float64) {
	s.t.Helper()
	adm := adminOf(s.t, at)
	require.NoError(s.t, await.Poll{Every: 300 * time.Millisecond, Limit: time.Minute}.For(ctx, func(ctx context.Context) error {
		all, err := adm.DescribeClientQuotas(ctx, false, nil)
		got, has := map[string]float64{}, rulesOf(ctx, s.t, at)
		for _, q := range all {
			names := map[string]string{}
			for _, part := range q.Entity {
				names[part.Type] = *part.Name
			}
			got[names["user"]+"/"+names["client-id"]] = q.Values[0].Value
		}
		return errors.Join(err, await.Unless(maps.Equal(quotas, got) && len(has) == rules, "the cluster has %v and %v", got, has))
	}))
}

// throttleSeen is a client's hook.
type throttleSeen struct{ atomic.Bool }

func (h *throttleSeen) OnBrokerThrottle(kgo.BrokerMetadata, time.Duration, bool) { h.Store(true) }

// throttled reports whether a broker throttles a user for one large record.
func (s *renamedSites) throttled(ctx context.Context, user string) bool {
	var seen throttleSeen
	cl := s.client(user, kgo.WithHooks(&seen), kgo.ProducerBatchCompression(kgo.NoCompression()))
	defer cl.Close()
	require.NoError(s.t, cl.ProduceSync(ctx, &kgo.Record{Topic: user + "s", Value: make([]byte, 700_000)}).FirstErr())
	return seen.Load()
}

func TestRenamedUsersKeepTheirOwnACLsAndQuotas(t *testing.T) {
	ctx := withTimeout(t, 5*time.Minute)
	s := startRenamedSites(ctx, t)
	const topic, all, read = kmsg.ACLResourceTypeTopic, kmsg.ACLOperationAll, kmsg.ACLOperationRead
	const low, high = 50_000, 9_000_000 // brokers average over 10 to 12 s, so the large record is just over the low rate
	addRules(ctx, t, s.old, rule{topic, "alices", all, "alice", true}, rule{topic, "bobs", all, "bob", true},
		rule{topic, "common", read, "*", true}, rule{topic, "common", read, "bob", false},
		rule{topic, "later", read, "sa-1", true}) // here that is a stranger
	s.setQuota(ctx, s.old, low, "alice")
	s.setQuota(ctx, s.old, high, "bob", "bob")
	s.comesTo(ctx, s.new, 4, map[string]float64{"sa-1/": low, "alice/bob": high})
	said, _ := s.CLI(ctx, "acls", "--mirror", "dc1")
	require.Contains(t, said, `the ACLs of "User:sa-1" are not copied`)

	for _, move := range [][2]string{{"early", "new"}, {"early", "old"}, {"early", "new"}, {"dc1", "new"}} {
		s.Switch(ctx, "--mirror", move[0], "--to", move[1])
		s.mayRead(ctx, "alice", "common")
		s.mayRead(ctx, "bob")
	}
	require.True(t, s.throttled(ctx, "alice"))
	require.False(t, s.throttled(ctx, "bob"))

	addRules(ctx, t, s.new, rule{topic, "later", read, "alice", true}, rule{topic, "common", read, "sa-1", false})
	s.setQuota(ctx, s.new, high, "sa-1")
	s.setQuota(ctx, s.new, low, "alice", "bob")
	s.comesTo(ctx, s.old, 7, map[string]float64{"alice/": high, "bob/bob": low})
	for _, mirror := range []string{"dc1", "early"} {
		s.Switch(ctx, "--mirror", mirror, "--to", "old")
		s.mayRead(ctx, "alice")
		s.mayRead(ctx, "bob", "later")
	}
	require.False(t, s.throttled(ctx, "alice"))
	require.True(t, s.throttled(ctx, "bob"))
}
