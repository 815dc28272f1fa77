//go:build stories

package e2e_test

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
)

// scramKafka is a broker that wants a SCRAM login at address. Its own listener is for the test.
type scramKafka struct {
	*testkafka.Cluster
	h       *firstHour
	adm     *kadm.Client
	address string
}

func startScramKafka(h *firstHour, name, version, port string, props map[string]string) *scramKafka {
	const module = "org.apache.kafka.common.security.scram.ScramLoginModule required"
	k := &scramKafka{h: h, address: h.host + port}
	props["sasl.enabled.mechanisms"] = "SCRAM-SHA-512"
	props["listener.name.apps.scram-sha-512.sasl.jaas.config"] = module + ";"
	props["broker.session.timeout.ms"] = "9000" // Kafka's default
	k.Cluster = testkafka.Start(h.T, testkafka.Options{Name: name, Version: version, Props: props, Listeners: []testkafka.Listener{
		{Name: "APPS", Protocol: "SASL_PLAINTEXT", Listen: k.address, Advertised: k.address},
	}})
	k.adm = kadm.NewClient(groupClient(h.T, k.Bootstrap()))
	k.setPassword("lockstep", "own")
	h.save(name+".properties", fmt.Sprintf("bootstrap.servers=%s\nsecurity.protocol=SASL_PLAINTEXT\nsasl.mechanism=SCRAM-SHA-512\n"+
		"sasl.jaas.config=%s username=\"lockstep\" password=\"own\";\n", k.address, module))
	return k
}

func scramLogin(user, password string) kgo.Opt {
	return kgo.SASL(scram.Auth{User: user, Pass: password}.AsSha512Mechanism())
}

func (k *scramKafka) setPassword(user, password string) {
	_, err := k.adm.AlterUserSCRAMs(k.h.ctx, nil, []kadm.UpsertSCRAM{
		{User: user, Mechanism: kadm.ScramSha512, Iterations: 4096, Password: password},
	})
	require.NoError(k.h, err)
	cl := groupClient(k.h.T, k.address, scramLogin(user, password))
	until(k.h.ctx, k.h.T, "the broker knows the password", func() bool { return cl.Ping(k.h.ctx) == nil })
}

// requireClassified fails for a config of the broker about which nobody has decided whether clients can feel it.
func (k *scramKafka) requireClassified() {
	text, err := os.ReadFile("../../../../internal/clients/needs/testdata/other_settings.txt")
	require.NoError(k.h, err)
	others := strings.Fields(regexp.MustCompile(`#.*`).ReplaceAllString(string(text), ""))
	compared := needs.SettingKeys()
	described, err := k.adm.DescribeBrokerConfigs(k.h.ctx, 1)
	require.NoError(k.h, err)
	keys := []string{needs.AllowEveryone} // brokers list the authorizer's keys only if they are set
	for _, c := range described[0].Configs {
		// A broker also lists the keys of its file that it does not know, and calls them sensitive.
		keys = append(keys, c.Key)
		if !c.Sensitive || c.Source != kmsg.ConfigSourceStaticBrokerConfig {
			assert.NotEqual(k.h, slices.Contains(others, c.Key), slices.Contains(compared, c.Key),
				"%s belongs into either broker_configs_table.go or other_settings.txt of internal/clients/needs", c.Key)
		}
	}
	require.Subset(k.h, keys, compared)
}

// An application moves from Kafka 3.9 to stricter brokers of Kafka 4, which also have another password for it.
func TestMoveBetweenClustersThatDiffer(t *testing.T) {
	const check, lax = "lockstep switch --to new --check --max-pause 60s", "transaction.max.timeout.ms=3600000\nauto.create.topics.enable=true\n"
	h := newFolder(t)
	from := startScramKafka(h, "old", "3.9.1", ":9093", map[string]string{
		"transaction.max.timeout.ms": "3600000",
		"auto.create.topics.enable":  "true",
	})
	to := startScramKafka(h, "new", "", ":9094", map[string]string{
		"auto.create.topics.enable":      "false",
		"unclean.leader.election.enable": "true",
	})
	to.requireClassified()
	from.setPassword("app", clientPassword)
	to.setPassword("app", "another")
	require.NoError(t, content.CreateTopic(h.ctx, from.Bootstrap(), "orders", 1, kept()))
	sinkAt := func(address, password, id string) *kgo.Client {
		return groupClient(t, address, scramLogin("app", password), kgo.ClientID("sink"),
			kgo.TransactionalID(id), kgo.TransactionTimeout(time.Hour))
	}
	require.ErrorIs(t, sinkAt(to.address, "another", "control").BeginTransaction(), kerr.InvalidTransactionTimeout, "without Lockstep")

	front := h.host + frontPort
	h.run("lockstep init --source old.properties --destination new.properties --address " + front + " --admin-address " + h.host + ":9644")
	h.save("lockstep.yaml", strings.ReplaceAll(h.read("lockstep.yaml"), "0.0.0.0:", h.host+":"))
	h.once("lockstep check", "transaction.max.timeout.ms is 900000 in place of 3600000")
	h.serve("lockstep serve")
	h.say(check, `Ready to switch: yes(?s:.*)keeps topic orders less safely, with unclean.leader.election.enable=true`)

	shop := groupClient(t, front, scramLogin("app", clientPassword),
		kgo.ClientID("shop"), kgo.AllowAutoTopicCreation(), kgo.UnknownTopicRetries(-1),
		kgo.ConsumeTopics("orders"), kgo.FetchMaxWait(500*time.Millisecond), kgo.MetadataMinAge(250*time.Millisecond))
	work := func(day string, offset int64) {
		t.Helper()
		require.NoError(t, sinkAt(front, clientPassword, day).BeginTransaction())
		require.NoError(t, shop.ProduceSync(h.ctx, &kgo.Record{Topic: "logs-" +
			day}, &kgo.Record{Topic: "orders", Value: []byte(day)}).FirstErr())
		got := shop.PollFetches(h.ctx)
		require.NoError(t, got.Err())
		require.Len(t, got.Records(), 1)
		require.Equal(t, fmt.Sprint(offset, day), fmt.Sprint(got.Records()[0].Offset, string(got.Records()[0].Value)))
	}
	work("monday", 0)
	const limits = `client "sink".*transaction.max.timeout.ms=900000(?s:.*)client "shop".*auto.create.topics.enable=false.*logs-monday`
	h.say(check, `Ready to switch: no(?s:.*)`+limits)
	h.say("lockstep status --wide", limits)
	h.say("lockstep check", limits)
	h.say("lockstep drill", `failed.*`+limits)
	h.say(check+" --try-logins", `refused the login of user "app"`)

	to.setPassword("app", clientPassword)
	props, err := os.ReadFile(to.PropsFile(1))
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(to.PropsFile(1), append(props, "\n"+lax...), 0o600))
	require.NoError(t, to.Stop(1))
	require.NoError(t, to.StartBroker(h.ctx, 1))
	h.say(check+" --try-logins --wide", "has accepted the 1 login")
	h.await("lockstep status --check")
	h.await(check)
	h.switchTo("new")
	work("tuesday", 1)
	require.NotContains(t, string(h.await("lockstep status --check")), "refuse")
}
