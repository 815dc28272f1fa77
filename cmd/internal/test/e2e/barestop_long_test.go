//go:build long

//test:part incidents

package e2e_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

// A reader at the brokers meets no record of Lockstep's own, and a log without holes keeps its offsets. Elections and
// the cleaner change nothing of that.
func TestH3H4StopLeavesNoRecord(t *testing.T) {
	const plain, elected, empty, compacted, markers = "bare-plain", "bare-elected", "bare-empty", "bare-compacted", "bare-markers"
	ctx := withTimeout(t, 3*time.Minute)
	src, dst := sharedSource(t), sharedDestination(t)
	dense := []string{plain, elected, empty, compacted}
	for _, topic := range dense {
		configs := map[string]string{}
		if topic == compacted {
			configs["cleanup.policy"] = "compact"
		}
		require.NoError(t, content.CreateTopic(ctx, src.Bootstrap(), topic, 1, configs))
		if topic != empty {
			appendNumbers(ctx, t, src.Bootstrap(), topic, 0, 10)
		}
	}
	require.NoError(t, content.CreateTopic(ctx, src.Bootstrap(), markers, 1, nil))
	_, _, abort, err := content.HangTransaction(ctx, src.Bootstrap(), markers, 0, "bare-aborted")
	require.NoError(t, err)
	require.NoError(t, abort(ctx))
	require.NoError(t, content.WaitDecided(ctx, src.Bootstrap(), markers, 0))
	l := e2e.Start(t, &binary, e2e.Setup{
		Source:      src,
		Destination: dst,
		Include:     []string{"bare-.*"},
		Limits:      []string{"drain_timeout: 1s"},
	})
	for _, topic := range append(dense, markers) {
		l.WaitState(ctx, topic, 1, "MIRRORING")
		l.WaitCaughtUp(ctx, topic, 1)
	}
	// The one broker restarts, so all partitions get a new leader epoch.
	// The owner looks at a stopped log after each election, and would open another span if it took anything for lost.
	elect := func(topic string) {
		require.NoError(t, content.BumpEpoch(ctx, dst, topic))
		known, err := adminAt(t, dst.Bootstrap()).ListTopics(ctx, topic)
		require.NoError(t, err)
		until(ctx, t, "the owner has seen the election", func() bool {
			r := upgradeRecord(ctx, t, dst, topic)
			return max(r.Checked, r.Log.Open().PEpoch) >= known[topic].Partitions[0].LeaderEpoch
		})
	}
	elect(elected)
	appendNumbers(ctx, t, src.Bootstrap(), plain, 10, 20)
	l.WaitCaughtUp(ctx, plain, 1)
	l.WaitPosition(ctx, markers, 0, 2)
	l.FailOver(ctx, e2e.Standby)
	elect(elected)

	same := func(topic string) {
		t.Helper()
		shown := recordsAt(ctx, t, l.Bootstrap(), topic)
		bare := recordsAt(ctx, t, dst.Bootstrap(), topic)
		require.Len(t, bare, len(shown), topic)
		for i := range bare {
			bare[i].LeaderEpoch = shown[i].LeaderEpoch
		}
		require.Empty(t, oracle.Diff(shown, bare), topic)
	}
	for _, topic := range dense {
		want := end(ctx, t, src.Bootstrap(), topic)
		require.Equal(t, want, end(ctx, t, dst.Bootstrap(), topic), topic)
		require.Equal(t, want, appendNumbers(ctx, t, l.Bootstrap(), topic, 0, 10), topic)
		same(topic)
	}
	require.EqualValues(t, 2, appendNumbers(ctx, t, l.Bootstrap(), markers, 0, 1))
	conn, _, err := oracle.DialLeader(ctx, l.Bootstrap(), markers, 0)
	require.NoError(t, err)
	defer conn.Close()
	_, err = oracle.Fetch(ctx, conn, markers, 0, 0, oracle.ReadCommitted)
	require.NoError(t, err, "a reader that has waited at the start is still in range")

	span := *upgradeRecord(ctx, t, dst, compacted).Log.Open()
	for key, value := range map[string]string{"segment.ms": "100", "min.cleanable.dirty.ratio": "0", "min.compaction.lag.ms": "0"} {
		require.NoError(t, content.SetConfig(ctx, dst.Bootstrap(), compacted, key, value))
	}
	until(ctx, t, "the cleaner has removed every batch of the first epoch", func() bool {
		appendNumbers(ctx, t, l.Bootstrap(), compacted, 0, 10)
		return recordsAt(ctx, t, dst.Bootstrap(), compacted)[0].Offset >= 20
	})
	elect(compacted)
	require.Equal(t, span, *upgradeRecord(ctx, t, dst, compacted).Log.Open())
	require.NotContains(t, l.Log(), "the destination lost records")

	out, code := l.CLI(ctx, "detach", "--check", "--json", "--topic", elected)
	require.Zero(t, code)
	require.NotContains(t, out, `"own"`)

	// The failback drops the span from the ledger. Only the span's description still has the offsets of the records that are hidden.
	l.FailOver(ctx, e2e.Primary)
	l.FailBack(ctx)
	out, _ = l.CLI(ctx, "diverged", "list", "--json", "--topic", markers)
	require.Regexp(t, `(?s)"first_offset": *2,.*"origin": *"native"`, out)
}
