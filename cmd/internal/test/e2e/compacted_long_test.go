//go:build long

//test:part failover

package e2e_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
)

// cleanerRatio is the destination topic's min.cleanable.dirty.ratio.
func cleanerRatio(ctx context.Context, t *testing.T, seeds []string, topic string) string {
	t.Helper()
	cl, err := kgo.NewClient(kgo.SeedBrokers(seeds...))
	require.NoError(t, err)
	defer cl.Close()
	rs, err := kadm.NewClient(cl).DescribeTopicConfigs(ctx, topic)
	require.NoError(t, err)
	for _, c := range rs[0].Configs {
		if c.Key == "min.cleanable.dirty.ratio" {
			return c.MaybeValue()
		}
	}
	return ""
}

// putKeyed writes a record whose key is its value and checks the offset it gets.
func putKeyed(ctx context.Context, t *testing.T, bootstrap, topic string, want int64, value string) {
	t.Helper()
	require.Eventually(t, func() bool {
		base, err := content.Produce(ctx, bootstrap, topic, 0, content.Batch(1_700_000_000_000+want, value, value))
		if err == nil {
			require.Equal(t, want, base, "offset of %s", value)
		}
		return err == nil
	}, time.Minute, 200*time.Millisecond)
}

// H15 and H1 on real clusters. A failback that truncates a compacted topic rebuilds the log beside the visible one, and keeps the cleaner
// off until the new log takes over. A record written directly to the brokers is overwritten in a failover whose source is gone.
func TestCompactedFailback(t *testing.T) {
	ctx := withTimeout(t, 5*time.Minute)
	a, b := steadyPair(t)
	cl, err := kgo.NewClient(kgo.SeedBrokers(a.Seeds()...))
	require.NoError(t, err)
	defer cl.Close()
	_, err = kadm.NewClient(cl).CreateTopic(ctx, 1, 2, map[string]*string{"cleanup.policy": kadm.StringPtr("compact")}, exampleTopic)
	require.NoError(t, err)
	l := e2e.Start(t, &binary, e2e.Setup{Source: a, Destination: b, Include: []string{exampleTopic}, Mirror: []string{"bump_step: 10"}})
	putKeyed(ctx, t, l.Front(), exampleTopic, 0, "a0")
	putKeyed(ctx, t, l.Front(), exampleTopic, 1, "a1")
	follows(ctx, l, b)
	failOver(ctx, t, l, e2e.Standby, exampleTopic)
	putKeyed(ctx, t, a.Bootstrap(), exampleTopic, 2, "lost2")
	putKeyed(ctx, t, l.Front(), exampleTopic, 2, "b2")
	l.FailBack(ctx)
	follows(ctx, l, a)
	require.Regexp(t, `^0\(0\) a0, 1\(0\) a1, 2\(\d+\) b2$`, log(ctx, t, l.ReadAddr(a), exampleTopic))
	require.Contains(t, l.Log(), "clients read the old copy")
	until(ctx, t, "the switch, in the log", func() bool { return strings.Contains(l.Log(), "clients read the new copy") })
	require.Eventually(t, func() bool {
		return cleanerRatio(ctx, t, a.Seeds(), exampleTopic) == "0.5"
	}, time.Minute, 200*time.Millisecond, "the cleaner may run again")

	// TD-03: something was written past the proxy, and the source is gone.
	require.NoError(t, errors.Join(b.Kill(1), b.Kill(2)))
	base, err := content.Produce(ctx, a.Bootstrap(), exampleTopic, 0, content.Batch(1_700_000_000_000, "a0", "past the proxy"))
	require.NoError(t, err)
	require.Greater(t, base, int64(5), "physical: all of it is there twice")
	before := log(ctx, t, l.ReadAddr(a), exampleTopic)
	p := failOver(ctx, t, l, e2e.Primary, exampleTopic)
	require.EqualValues(t, 3, p.LMO)
	require.Equal(t, before, log(ctx, t, l.Front(), exampleTopic))
	require.Contains(t, l.Log(), "the copy is shown now")
	require.Eventually(t, func() bool {
		return cleanerRatio(ctx, t, a.Seeds(), exampleTopic) == "0.5"
	}, time.Minute, 200*time.Millisecond, "the cleaner may run again after the stop")
	putKeyed(ctx, t, l.Front(), exampleTopic, 3, "a3")
}
