//go:build long

//test:part logins

package acls

import (
	"context"
	"math/rand/v2"
	"os/exec"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/plain"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/test/await"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/mirror/internal/logins/principals"
)

// broker has an administrator without a login, and the users a and b.
type broker struct {
	*testkafka.Cluster
	admin *kgo.Client
	users map[string]*kgo.Client
}

func resourceNames() []string { return []string{"x", "xa", "xy", "xyz", "z"} }

func startBroker(t *testing.T, more map[string]string) *broker {
	ports, err := testkafka.ReservePorts(1)
	require.NoError(t, err)
	t.Cleanup(ports.Release)
	addr := ports.Addr(0)
	more["authorizer.class.name"] = "org.apache.kafka.metadata.authorizer.StandardAuthorizer"
	more["super.users"] = "User:ANONYMOUS"
	more["listener.name.users.sasl.enabled.mechanisms"] = "PLAIN"
	more["listener.name.users.plain.sasl.jaas.config"] = `org.apache.kafka.common.security.plain.PlainLoginModule required user_a="pw" user_b="pw";`
	b := &broker{users: map[string]*kgo.Client{}}
	b.Cluster = testkafka.Start(t, testkafka.Options{
		Props:     more,
		Listeners: []testkafka.Listener{{Name: "USERS", Protocol: "SASL_PLAINTEXT", Listen: addr, Advertised: addr}},
	})
	client := func(opts ...kgo.Opt) *kgo.Client {
		cl, err := kgo.NewClient(opts...)
		require.NoError(t, err)
		t.Cleanup(cl.Close)
		return cl
	}
	b.admin = client(kgo.SeedBrokers(b.Seeds()...))
	for _, name := range []string{"a", "b"} {
		b.users["User:"+name] = client(kgo.SeedBrokers(addr), kgo.SASL(plain.Auth{User: name, Pass: "pw"}.AsMechanism()))
	}
	_, err = kadm.NewClient(b.admin).CreateTopics(t.Context(), 1, 1, nil, resourceNames()...)
	require.NoError(t, err)
	var offsets kadm.Offsets
	offsets.AddOffset("x", 0, 0, -1)
	for _, group := range resourceNames() { // brokers list the operations only for a group that exists
		require.NoError(t, await.Poll{Every: 200 * time.Millisecond, Limit: time.Minute}.For(t.Context(), func(ctx context.Context) error {
			return kadm.NewClient(b.admin).CommitAllOffsets(ctx, group, offsets)
		}))
	}
	return b
}

// set replaces all ACLs, and waits until the broker has the new ones.
func (b *broker) set(t *testing.T, rules []ledger.ACL) {
	have, _, err := List(t.Context(), b.admin)
	require.NoError(t, err)
	plan := Plan{Create: Without(rules, have), Remove: Without(have, rules)}
	require.NoError(t, plan.Apply(t.Context(), b.admin))
	b.await(t, rules)
}

func (b *broker) await(t *testing.T, rules []ledger.ACL) {
	require.NoError(t, await.Poll{Every: 10 * time.Millisecond, Limit: time.Minute}.For(t.Context(), func(ctx context.Context) error {
		have, _, err := List(ctx, b.admin)
		require.NoError(t, err)
		return await.Unless(len(Without(rules, have))+len(Without(have, rules)) == 0, "the broker has %v", have)
	}))
}

// allowed returns the operations that the broker lists for a user, or nil if it refuses to describe the resource.
func (b *broker) allowed(t *testing.T, user, resource, name string) (operations []string) {
	var bits int32
	var code int16
	switch resource {
	case "TOPIC":
		req := &kmsg.MetadataRequest{Topics: []kmsg.MetadataRequestTopic{{Topic: &name}}, IncludeTopicAuthorizedOperations: true}
		resp, err := req.RequestWith(t.Context(), b.users[user].SeedBrokers()[0])
		require.NoError(t, err)
		bits, code = resp.Topics[0].AuthorizedOperations, resp.Topics[0].ErrorCode
	case "GROUP":
		req := &kmsg.DescribeGroupsRequest{Groups: []string{name}, IncludeAuthorizedOperations: true}
		resp, err := req.RequestWith(t.Context(), b.users[user].SeedBrokers()[0])
		require.NoError(t, err)
		bits, code = resp.Groups[0].AuthorizedOperations, resp.Groups[0].ErrorCode
	default:
		req := &kmsg.DescribeClusterRequest{IncludeClusterAuthorizedOperations: true, EndpointType: 1}
		resp, err := req.RequestWith(t.Context(), b.users[user].SeedBrokers()[0])
		require.NoError(t, err)
		bits, code = resp.ClusterAuthorizedOperations, resp.ErrorCode
	}
	if code == kerr.TopicAuthorizationFailed.Code || code == kerr.GroupAuthorizationFailed.Code {
		return nil
	}
	require.NoError(t, kerr.ErrorForCode(code))
	for operation := kmsg.ACLOperationRead; operation <= kmsg.ACLOperationDescribeTokens; operation++ {
		if bits&(1<<operation) != 0 {
			operations = append(operations, operation.String())
		}
	}
	return operations
}

func drawRules(random *rand.Rand) (rules []ledger.ACL) {
	pick := func(all ...string) string { return all[random.IntN(len(all))] }
	for range random.IntN(14) {
		r := acl(pick("TOPIC", "TOPIC", "GROUP", "CLUSTER"), pick("*", "x", "xy", "z"),
			"LITERAL", pick("a", "b", "*"), "ALL", pick("ALLOW", "ALLOW", "DENY"))
		r.Host = pick("*", "*", "127.0.0.1", "10.0.0.1")
		if random.IntN(4) > 0 {
			r.Operation = pick(Operations(r.Resource)...)
		}
		switch {
		case r.Resource == "CLUSTER":
			r.Name = "kafka-cluster"
		case r.Name != "*":
			r.Pattern = pick("LITERAL", "PREFIXED")
		}
		if !slices.Contains(rules, r) {
			rules = append(rules, r)
		}
	}
	return rules
}

func TestTheAuthorizerDecidesAsARealBrokerDoes(t *testing.T) {
	mapping := "RULE:^CN=(.*)$/$1/"
	for name, props := range map[string]map[string]string{
		"closed": {},
		"open":   {"allow.everyone.if.no.acl.found": "true", "listener.name.users.ssl.principal.mapping.rules": mapping},
	} {
		t.Run(name, func(t *testing.T) {
			b := startBroker(t, props)
			want := BrokerConfigs{AllowIfNoACL: name == "open", Naming: principals.DefaultMappingRules()}
			if want.AllowIfNoACL {
				want.Naming.AddConfig("ssl.principal.mapping.rules", mapping)
			}
			got, err := ReadBrokerConfigs(t.Context(), b.admin)
			require.NoError(t, err)
			require.Equal(t, want, got)

			random := rand.New(rand.NewPCG(1, 2))
			var allowed, refused int
			for range 100 {
				rules := drawRules(random)
				b.set(t, rules)
				yes, no := b.compare(t, NewAuthorizer(rules, got.AllowIfNoACL), rules)
				allowed += yes
				refused += no
			}
			t.Logf("%d requests are allowed by both, and %d refused", allowed, refused)
			require.Greater(t, min(allowed, refused), 1000)
		})
	}
}

// compare holds a model against the broker, and counts the decisions.
func (b *broker) compare(t *testing.T, model *Authorizer, rules []ledger.ACL) (allowed, refused int) {
	resources := map[string][]string{"TOPIC": resourceNames(), "GROUP": resourceNames(), "CLUSTER": {"kafka-cluster"}}
	for user := range b.users {
		for resource, names := range resources {
			for _, name := range names {
				want := slices.DeleteFunc(Operations(resource), func(operation string) bool {
					return !model.Allows(Request{Principal: user, Host: "127.0.0.1", Operation: operation, Resource: resource, Name: name})
				})
				if !slices.Contains(want, "DESCRIBE") {
					want = nil // the broker then tells nothing else
				}
				require.ElementsMatch(t, want, b.allowed(t, user, resource, name), "%s on %s %s with %v", user, resource, name, rules)
				allowed += len(want)
				refused += len(Operations(resource)) - len(want)
			}
		}
	}
	return allowed, refused
}

func TestTheSuggestedCommandsChangeExactlyTheirACL(t *testing.T) {
	b := startBroker(t, map[string]string{})
	java, err := testkafka.Java(t.Context(), testkafka.DefaultVersion, t.TempDir())
	require.NoError(t, err)
	words := GainReporter{
		Tool: problem.Tool("java", java...).With("org.apache.kafka.tools.AclCommand", "--bootstrap-server", b.Bootstrap()),
	}
	run := func(action string, r ledger.ACL) {
		command := words.command(action, r)
		said, err := exec.CommandContext(t.Context(), "bash", "-c", command.String()).CombinedOutput()
		require.NoError(t, err, "%s", said)
	}
	forHost := acl("TRANSACTIONAL_ID", "it's", "PREFIXED", "CN=a,O=b", "WRITE", "DENY")
	forHost.Host = "10.0.0.1"
	for _, r := range []ledger.ACL{
		forHost, acl("TOPIC", "*", "LITERAL", "*", "ALTER_CONFIGS", "ALLOW"),
		acl("CLUSTER", "kafka-cluster", "LITERAL", "a", "ALL", "ALLOW"),
	} {
		t.Log(r.String())
		run(addFlags, r)
		b.await(t, []ledger.ACL{r})
		run(removeFlags, r)
		b.await(t, nil)
	}
}
