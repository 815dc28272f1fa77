package verdict

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

func TestTheLimitOfSpansIsAnnounced(t *testing.T) {
	findings := func(state ledger.State, spans int) Findings {
		c := &LedgerCounts{Name: "m"}
		r := &ledger.PartitionState{State: state, Log: epoch.Log{Spans: make([]epoch.Span, spans)}}
		c.Count(PartitionFacts{Partition: &ledger.Partition{Topic: "t", Record: r, Log: &r.Log}})
		return c.findings()
	}
	require.Empty(t, findings(epoch.StateMirroring, 9499))
	require.Empty(t, findings(epoch.StateStopped, 9500), "the clients' own topic must not be deleted")

	found := findings(epoch.StateMirroring, 9500)
	require.Len(t, found, 1)
	require.Equal(t, KindInterruptions, found[0].Kind)
	require.False(t, found[0].Blocks)
	require.Equal(t, "lockstep recopy --topic t", found[0].Command.String())
}
