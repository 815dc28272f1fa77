package destlog

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// The source has had only an aborted transaction, and the proxy has taken its readers over it. A failover that ended at 0 would give those
// offsets to new records, which the readers would skip.
func TestANewOwnersFailoverKeepsWhatTheCheckpointHasPassed(t *testing.T) {
	l, err := new(epoch.Log).Restart(0, 0, 0, 2)
	require.NoError(t, err)
	for name, x := range map[string]struct {
		cp   *ledger.Checkpoint
		want int64
	}{
		"of the open generation": {&ledger.Checkpoint{Gen: -1, Under: 2, Position: 4}, 4},
		"of an earlier one":      {&ledger.Checkpoint{Gen: -1, Under: 1, Position: 4}, 0},
		"with a batch":           {&ledger.Checkpoint{Gen: 2, Under: 2, Position: 4}, 0},
		"none":                   {nil, 0},
	} {
		var got epoch.Recovered
		WriteHistory{Unsure: -1}.AddSkippedOffsets(l, Ends{}, &ledger.PartitionState{Log: *l}, x.cp, &got)
		require.Equal(t, x.want, got.Position, name)
	}
}
