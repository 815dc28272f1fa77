package late

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

func TestWhatTheSourceHasCopiedFromHereIsNotLate(t *testing.T) {
	judge := func(from string, topic byte, state epoch.State) Range {
		g := Range{NeverMirrored: true, state: &ledger.PartitionState{TopicID: ledger.ID{1}}}
		theirs := &ledger.PartitionState{State: state, SourceCluster: from, SourceTopicID: ledger.ID{topic}, Left: &ledger.Left{Offset: 28}}
		g.excludeOwnRecords("here", &ledger.Partition{Record: theirs})
		g.state = nil
		return g
	}
	require.Equal(t, Range{divergeOffset: 28}, judge("here", 1, epoch.StateStopped))
	require.Equal(t, Range{FailedBack: true}, judge("here", 1, epoch.StateMirroring))
	require.Equal(t, Range{NeverMirrored: true}, judge("here", 2, epoch.StateStopped))
	require.Equal(t, Range{NeverMirrored: true}, judge("elsewhere", 1, epoch.StateMirroring))
}
