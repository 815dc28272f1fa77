//go:build long

//test:part logins

package e2e_test

import (
	"context"
	"maps"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// These are the limits of two services that Lockstep's own configs meet, in the words of testdata/HostedRules.java.
const (
	confluentRules = "segment.bytes min 52428800\nmax.message.bytes max 8388608"
	mskRules       = "segment.bytes refused\nsegment.ms refused\nmin.cleanable.dirty.ratio refused"
)

// hostedDestination starts a broker with a CreateTopicPolicy and an AlterConfigPolicy, whose rules can be changed.
func hostedDestination(ctx context.Context, t *testing.T, props map[string]string) (_ *testkafka.Cluster, setRules func(string)) {
	testkafka.Require(t)
	libs, err := testkafka.Libs(ctx, testkafka.DefaultVersion)
	require.NoError(t, err)
	dir := t.TempDir()
	require.NoError(t, testkafka.Run(ctx, "testdata", "javac", "-nowarn", "-cp", libs, "-d", dir, "HostedRules.java"))
	rules := filepath.Join(dir, "rules")
	setRules = func(text string) { require.NoError(t, os.WriteFile(rules, []byte(text), 0o644)) }
	setRules("")
	all := map[string]string{"create.topic.policy.class.name": "HostedRules", "alter.config.policy.class.name": "HostedRules"}
	maps.Copy(all, props)
	return testkafka.Start(t, testkafka.Options{
		Name:    "destination",
		Classes: dir,
		JVMArgs: []string{"-Dhosted.rules=" + rules},
		Props:   all,
	}), setRules
}

// What check says of brokers with rules is what serve, a failover and detach then meet.
func TestBrokersWithRules(t *testing.T) {
	const topic = "hosted-orders"
	for _, s := range services() {
		t.Run(s.mirror, func(t *testing.T) { s.asDestination(withTimeout(t, time.Minute), t) })
	}
	ctx, src := withTimeout(t, 2*time.Minute), sharedSource(t)
	dst, setRules := hostedDestination(ctx, t, nil)
	require.NoError(t, content.CreateTopic(ctx, src.Bootstrap(), topic, 1, map[string]string{"cleanup.policy": "compact"}))
	appendNumbers(ctx, t, src.Bootstrap(), topic, 0, 10)
	l := e2e.Prepare(t, &binary, e2e.Setup{Source: src, Destination: dst, Include: []string{topic}, Limits: []string{"drain_timeout: 1s"}})
	verb := []string{"check"}
	says := func(code int, texts ...string) {
		t.Helper()
		out, got := l.CLI(ctx, append(verb, "--json")...)
		require.Equal(t, code, got)
		for _, text := range texts {
			require.Contains(t, out, text)
		}
	}

	setRules("cleanup.policy refused")
	says(1, "have a topic of that name created with 50 partitions and cleanup.policy=compact")
	setRules("max.message.bytes max 2000000\nretention.bytes refused\nmax.compaction.lag.ms fixed")
	says(1, "[hosted-orders] can't be created: POLICY_VIOLATION",
		"refuse to create the spool topic", "don't let their cleaner be switched off")
	setRules(confluentRules)
	says(0, "the brokers refuse segment.bytes for the topic "+ledger.Topic)
	setRules(mskRules)
	says(0, "the brokers refuse min.cleanable.dirty.ratio, segment.bytes, segment.ms for the topic "+ledger.Topic)

	l.Launch()
	described, err := adminAt(t, dst.Bootstrap()).DescribeTopicConfigs(ctx, ledger.Topic)
	require.NoError(t, err)
	own := map[string]string{}
	for _, c := range described[0].Configs {
		if c.Source == kmsg.ConfigSourceDynamicTopicConfig {
			own[c.Key] = c.MaybeValue()
		}
	}
	require.Equal(t, map[string]string{
		"cleanup.policy":                 "compact",
		"unclean.leader.election.enable": "false",
		"compression.type":               "producer",
		"max.message.bytes":              "8388608",
		"min.insync.replicas":            "1",
	}, own)
	l.WaitState(ctx, topic, 1, "MIRRORING")
	l.FailOver(ctx, e2e.Standby)
	span := protocol.Batch(content.Batch(time.Now().UnixMilli(), "lockstep.span.1", "{}")) // an earlier release's record needs a rewrite
	require.NoError(t, span.WriteStamp(protocol.Stamp{Flags: epoch.FlagHidden}))
	_, err = content.Produce(ctx, dst.Bootstrap(), topic, 0, span)
	require.NoError(t, err)

	verb = []string{"detach", "--rewrite", "--topic", topic, "--check"}
	setRules(mskRules + "\ncleanup.policy fixed")
	says(1, "rule: cleanup.policy fixed")
	setRules(confluentRules)
	says(0, "refuse a small segment.bytes")
	setRules(mskRules)
	verb = verb[:len(verb)-1]
	says(0, `"same": true`)
	require.Len(t, recordsAt(ctx, t, dst.Bootstrap(), topic), 10)
}
