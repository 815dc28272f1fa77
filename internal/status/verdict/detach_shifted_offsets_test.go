package verdict

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

func TestAShiftIsNamedUntilTheDetach(t *testing.T) {
	advice := func(state ledger.State, last epoch.Span) string {
		c := &LedgerCounts{Name: "m"}
		r := &ledger.PartitionState{State: state, Log: epoch.Log{Spans: []epoch.Span{{Kind: epoch.Mirrored, Gen: 1}, last}}}
		c.Count(PartitionFacts{Partition: &ledger.Partition{Topic: "t", Record: r, Log: &r.Log}, Fill: &ledger.Fill{}})
		for _, found := range c.findings() {
			if found.Kind == KindShifted {
				require.False(t, found.Blocks)
				return found.Command.String()
			}
		}
		return ""
	}
	require.Contains(t, advice(epoch.StateMirroring, epoch.Span{Kind: epoch.Mirrored, Gen: 2, VStart: 10, PStart: 12}), "recopy")
	require.Equal(t, "lockstep detach --check --topic t",
		advice(epoch.StateStopped, epoch.Span{Kind: epoch.Native, VStart: 10, PStart: 12}))
	require.Empty(t, advice(epoch.StateStopped, epoch.Span{Kind: epoch.Native, VStart: 10, PStart: 10}))
}
