package verdict

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

func TestPartitionsThatAlignShareOneEntryUntilTheyStandStill(t *testing.T) {
	titles := func(still time.Duration) (all []string) {
		var c LedgerCounts
		for i, waitingFor := range [][]string{nil, {"east"}, {"west"}} {
			p := &ledger.Partition{Topic: "t", Partition: int32(i), Record: &ledger.PartitionState{State: epoch.StateLogAlignment}}
			c.Count(PartitionFacts{Partition: p, WaitingFor: waitingFor, StalledFor: still})
		}
		for _, trouble := range c.Findings.troubles("") {
			all = append(all, trouble.Title)
		}
		return all
	}
	require.Equal(t, []string{"3 partitions in LOG_ALIGNMENT"}, titles(time.Second))
	require.Len(t, titles(StallAfter), 3, "each cause then needs its remedy")
}
