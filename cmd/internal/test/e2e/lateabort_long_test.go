//go:build long

//test:part transactions

package e2e_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
)

// Two transactions are open at the failover. The source aborts one, which loses nothing, and commits the other.
func TestAnAbortAfterTheStopIsNotLate(t *testing.T) {
	ctx := withTimeout(t, 2*time.Minute)
	src := sharedSource(t)
	dst := destination(t, 1)
	topics := []string{"ends-in-abort", "ends-in-commit"}
	l := e2e.Start(t, &binary, e2e.Setup{Source: src, Destination: dst, Include: topics})
	var open []*kgo.Client
	for _, topic := range topics {
		require.NoError(t, content.CreateTopic(ctx, src.Bootstrap(), topic, 1, nil))
		l.WaitState(ctx, topic, 1, "MIRRORING")
		cl := moveClient(t, src.Bootstrap(), kgo.TransactionalID(topic), kgo.TransactionTimeout(10*time.Minute))
		require.NoError(t, cl.BeginTransaction())
		require.NoError(t, cl.ProduceSync(ctx, &kgo.Record{Topic: topic}).FirstErr())
		require.NoError(t, moveClient(t, src.Bootstrap()).ProduceSync(ctx, &kgo.Record{Topic: topic}).FirstErr())
		open = append(open, cl)
	}
	for _, topic := range topics { // --lost doesn't catch up
		waitSpooled(ctx, t, dst.Bootstrap(), topic, 2)
	}
	l.Switch(ctx, "--to", e2e.Standby, "--lost")

	require.NoError(t, open[0].EndTransaction(ctx, kgo.TryAbort))
	for end(ctx, t, src.Bootstrap(), topics[0]) < 3 {
		time.Sleep(50 * time.Millisecond)
	}
	require.NoError(t, open[1].EndTransaction(ctx, kgo.TryCommit))
	require.EventuallyWithT(t, func(t *assert.CollectT) {
		require.Regexp(t, `has records that the destination lacks.*topic=ends-in-commit`, l.Log())
	}, 2*time.Minute, 100*time.Millisecond)
	_, metrics, err := l.Get(ctx, "/metrics")
	require.NoError(t, err)
	require.Regexp(t, `lockstep_mirror_late_records\{.*"ends-in-abort"\} 0\n`, metrics)
}
