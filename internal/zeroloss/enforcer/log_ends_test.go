package enforcer

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

func TestZ17MarksOfAnEarlierStayAreNoEnd(t *testing.T) {
	stopped := &ledger.Partition{Record: &ledger.PartitionState{State: epoch.StateStopped, Left: &ledger.Left{Offset: 100}}}
	require.False(t, predatesFailover(zeroloss.VisibleEnd{Safe: 25, Stable: 25}, nil), "it has never been a copy")
	require.False(t, predatesFailover(zeroloss.VisibleEnd{Safe: 100, Stable: 100}, stopped))
	require.True(t, predatesFailover(zeroloss.VisibleEnd{Safe: 100, Stable: 90}, stopped))
	for _, state := range []epoch.State{epoch.StateMirroring, epoch.StateStopping} {
		require.True(t, predatesFailover(zeroloss.VisibleEnd{Safe: 25, Stable: 25}, &ledger.Partition{
			Record: &ledger.PartitionState{State: state},
		}), state)
	}
}
