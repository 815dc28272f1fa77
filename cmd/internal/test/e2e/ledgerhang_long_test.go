//go:build long

//test:part incidents

package e2e_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
)

// M19: an owner's transaction has no marker, and its coordinator counts it as ended. It hides all later entries.
func TestM19HangingLedgerTransaction(t *testing.T) {
	const topic = "ledger-hangs"
	ctx := withTimeout(t, time.Minute)
	src, dst := sharedSource(t), destination(t, 1)
	require.NoError(t, content.CreateTopic(ctx, src.Bootstrap(), topic, 1, nil))
	l := e2e.Start(t, &binary, e2e.Setup{Source: src, Destination: dst, Include: []string{topic}})
	l.WaitState(ctx, topic, 1, "MIRRORING")
	l.Stop()
	home := ledger.PartitionOf(topic, 0)
	_, _, _, err := content.HangTransaction(ctx, dst.Bootstrap(), ledger.Topic, home, fmt.Sprint(ledger.TransactionalIDPrefix, home))
	require.NoError(t, err)
	l.Launch()
	l.Verb(ctx, nil, "stop", "--topic", topic)
	require.Contains(t, l.Log(), "an open transaction hides the end")
}
