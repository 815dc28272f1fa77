//go:build long

//test:part groups

package e2e_test

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/clients"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
)

// A wave that has moved is told the source's end while the copy lags. Kafka's tool must set a share group there, as on the source.
func TestAShareGroupIsResetToTheEndOfACopyThatLags(t *testing.T) {
	src, dst := sharedSource(t), sharedDestination(t)
	ctx := withTimeout(t, 4*time.Minute)
	const topic = "skipped"
	write := func(values ...string) {
		for _, v := range values {
			_, err := content.Produce(ctx, src.Bootstrap(), topic, 0, content.Batch(time.Now().UnixMilli(), "k", v))
			require.NoError(t, err)
		}
	}
	reset := func(bootstrap, group string) error {
		_, err := clients.JavaTool(ctx, "org.apache.kafka.tools.consumer.group.ShareGroupCommand",
			"--bootstrap-server", bootstrap, "--group", group, "--topic", topic, "--reset-offsets", "--to-latest", "--execute")
		return err
	}
	require.NoError(t, content.CreateTopic(ctx, src.Bootstrap(), topic, 1, nil))
	write("copied")
	l := e2e.Start(t, &binary, e2e.Setup{Source: src, Destination: dst, Include: []string{topic}, Mirror: []string{e2e.AheadWave}})
	l.WaitCaughtUp(ctx, topic, 1)
	l.Verb(ctx, nil, "pause", "--mirror", "dc1", "--topic", topic)
	l.WaitState(ctx, topic, 1, "PAUSED")
	write("late", "later")
	l.MoveAhead(ctx)

	require.NoError(t, reset(src.Bootstrap(), "control"))
	var tool errgroup.Group
	tool.Go(func() error { return reset(l.Bootstrap(), "moved") })
	until(ctx, t, "the tool is told to retry", func() bool { return strings.Contains(l.Log(), "the copy has not reached the offset") })
	l.Verb(ctx, nil, "resume", "--mirror", "dc1", "--topic", topic)
	require.NoError(t, tool.Wait())

	write("next")
	for group, bootstrap := range map[string]string{"control": src.Bootstrap(), "moved": l.Bootstrap()} {
		reader := groupClient(t, bootstrap, kgo.ShareGroup(group), kgo.ConsumeTopics(topic))
		var got []*kgo.Record
		until(ctx, t, "a record for group "+group, func() bool {
			fetches := reader.PollFetches(ctx)
			require.NoError(t, fetches.Err0())
			got = fetches.Records()
			return len(got) > 0
		})
		require.Equal(t, "next", string(got[0].Value), group)
		require.EqualValues(t, 3, got[0].Offset, group)
	}
}
