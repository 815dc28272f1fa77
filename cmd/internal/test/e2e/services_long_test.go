//go:build long

package e2e_test

import (
	"context"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
)

// service has the documented rules of a managed service, in the words of testdata/HostedRules.java.
type service struct {
	mirror    string // after "to-" comes the end of its name in docs/how-to/services.md
	rules     string
	compacted bool              // it takes compacted mirror topics
	refuses   map[string]string // the configs of a source topic that it can't take
	because   string
}

// The rules come from AWS's "Topic-level configurations on Express Brokers" and "Configuration properties for MSK
// Serverless clusters", and from Confluent's "Configuration Reference for Topics in Confluent Cloud".
func services() []service {
	const (
		everywhere = "* only cleanup.policy,max.message.bytes,message.timestamp.type,retention.bytes,retention.ms,"
		compaction = "delete.retention.ms,min.compaction.lag.ms,max.compaction.lag.ms,"
		timestamps = "message.timestamp.after.max.ms,message.timestamp.before.max.ms,"
	)
	return []service{
		{
			"to-express", everywhere + compaction + timestamps + "compression.type\nmax.compaction.lag.ms min 604800000", true,
			map[string]string{"cleanup.policy": "compact", "max.compaction.lag.ms": "86400000"},
			"max.compaction.lag.ms min",
		},
		{
			"to-serverless", everywhere +
				"compression.type,message.timestamp.difference.max.ms\ncleanup.policy fixed\nmax.message.bytes max 8388608", false,
			map[string]string{"cleanup.policy": "compact"},
			"min.compaction.lag.ms is not allowed",
		},
		{
			"to-confluent", everywhere + compaction + timestamps +
				"min.insync.replicas,segment.bytes,segment.ms\nsegment.bytes min 52428800\nmax.message.bytes max 8388608", true,
			map[string]string{"cleanup.policy": "compact", "max.message.bytes": "4194304"},
			"max.message.bytes max",
		},
	}
}

// asDestination follows the service's example in docs/how-to/services.md, from the check to the first write after a switch.
func (s service) asDestination(ctx context.Context, t *testing.T) {
	page, err := os.ReadFile("../../../../docs/how-to/services.md")
	require.NoError(t, err)
	example := regexp.MustCompile(`(?im)^\|[^|]*` + strings.TrimPrefix(s.mirror, "to-") + "[^|]*\\| `(configs: [^`]*)`").FindSubmatch(page)
	require.NotNil(t, example)
	var props map[string]string
	if strings.Contains(s.rules, "message.timestamp.difference.max.ms") {
		// That key is from before Kafka 4, which first limited timestamps by default.
		props = map[string]string{"log.message.timestamp.after.max.ms": "9223372036854775807"}
	}
	src := sharedSource(t)
	dst, setRules := hostedDestination(ctx, t, props)
	setRules(s.rules)

	topics, unfit := []string{s.mirror + "-plain"}, s.mirror+"-unfit"
	require.NoError(t, content.CreateTopic(ctx, src.Bootstrap(), unfit, 1, s.refuses))
	require.NoError(t, content.CreateTopic(ctx, src.Bootstrap(), topics[0], 1, map[string]string{
		"retention.ms":     "-1",
		"segment.bytes":    "2000000",
		"compression.type": "gzip",
	}))
	if s.compacted {
		topics = append(topics, s.mirror+"-compacted")
		require.NoError(t, content.CreateTopic(ctx, src.Bootstrap(), topics[1], 1, map[string]string{
			"cleanup.policy":            "compact",
			"max.message.bytes":         "3670016",
			"min.cleanable.dirty.ratio": "0.2",
		}))
	}
	l := e2e.Prepare(t, &binary, e2e.Setup{Source: src, Destination: dst, Include: topics, Limits: []string{"drain_timeout: 1s"}})
	check := func(code int, text string, include []string, lines ...string) {
		t.Helper()
		l.Reconfigure(func(c *e2e.Setup) { c.Include, c.Mirror = include, lines })
		out, got := l.CLI(ctx, "check", "--json")
		require.Equal(t, code, got)
		require.Contains(t, out, text)
		if s.compacted {
			require.NotContains(t, out, "cleaner be switched off")
		}
	}
	check(0, "rule: segment.bytes", topics)
	check(1, "rule: "+s.because, []string{unfit}, string(example[1]))
	if !s.compacted {
		check(0, "cleaner be switched off", []string{unfit}, string(example[1]), "min_compaction_lag: 0s")
	}
	check(0, "comes back as it was written", topics, string(example[1]))

	l.Launch()
	for _, topic := range topics {
		appendNumbers(ctx, t, src.Bootstrap(), topic, 0, 10)
		l.WaitState(ctx, topic, 1, "MIRRORING")
		require.Len(t, l.RequireSame(ctx, l.CopyAddr(), src.Bootstrap(), topic, 0), 10)
	}
	l.Switch(ctx, "--to", e2e.Standby)
	for _, topic := range topics {
		require.EqualValues(t, 10, appendNumbers(ctx, t, l.Bootstrap(), topic, 10, 11))
	}
}
