package monitor

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

func TestARetryIsNoProgress(t *testing.T) {
	s, now := stallTimers{}, time.Unix(1e9, 0)
	p := &ledger.Partition{Record: &ledger.PartitionState{State: epoch.StateLogAlignment}}
	fill := &ledger.Fill{}
	next := func() (still time.Duration) {
		now = now.Add(time.Minute)
		if at, underWay := progressPointOf(p, fill); underWay {
			still = s.observe("t-0", at, now)
		}
		s.sweep(now)
		return still
	}
	require.Zero(t, next())
	p.Record.Retries, p.Record.StateEpoch = 1, 2
	require.Equal(t, time.Minute, next())
	fill.Reached++
	require.Zero(t, next())
	p.Record.State = epoch.StateMirroring
	require.Zero(t, next())
	require.Empty(t, s)
	p.Command = &ledger.Command{Seq: 1}
	next()
	require.Equal(t, time.Minute, next(), "nobody takes the command")
}
