//go:build long

package e2e_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

// TestUncleanElectionOff: without support the partition is FAILED for good, the text names the setting, what was
// mirrored stays readable; the switch is thrown while running, by a verb, and recover goes on.
func TestUncleanElectionOff(t *testing.T) {
	ctx := withTimeout(t, 6*time.Minute)
	src, dst := uleSource(ctx, t), destination(t, 1)
	putAll(ctx, t, src, 0, "a", 5)
	l := e2e.Start(t, &binary, e2e.Setup{Source: src, Destination: dst, Include: []string{uleTopic}})
	beforeLoss(ctx, t, src)
	l.WaitCaughtUp(ctx, uleTopic, 1)
	old := l.CompareRaw(ctx, uleTopic, 0)
	lose(ctx, t, src)
	p := l.WaitState(ctx, uleTopic, 1, "FAILED")[0]
	require.Contains(t, p.Error, "unclean.leader.election.enable=true")
	backoff.Sleep(ctx, 3*time.Second)
	l.WaitState(ctx, uleTopic, 1, "FAILED")
	require.NotContains(t, l.Log(), "ULE_RECOVERY", "not tried again by itself")
	have, err := oracle.Dump(ctx, l.Copy(), uleTopic, 0, oracle.ReadCommitted)
	require.NoError(t, err)
	require.Empty(t, oracle.Diff(old, have), "what is mirrored stays readable")
	l.Restart()
	l.WaitState(ctx, uleTopic, 1, "FAILED")

	l.Verb(ctx, nil, "set", "--mirror", "dc1", "--topic", uleTopic, "--unclean-leader-election", "true")
	l.Verb(ctx, nil, "recover", "--topic", uleTopic)
	l.WaitCut(ctx, uleTopic, 1)
	require.Len(t, l.CompareRaw(ctx, uleTopic, 0), 8)
	l.WaitState(ctx, uleTopic, 1, "MIRRORING")
}
