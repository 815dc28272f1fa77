package engine

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/groups"
)

// A last sync lowers commits to the start of the native span. That is right only for a span that this failover has opened, and not for one
// that holds local records.
func TestLastGroupsOnlyForANewSpan(t *testing.T) {
	mirrored, err := (&epoch.Log{}).Restart(0, 0, 0, 0)
	require.NoError(t, err)
	native, err := mirrored.OpenNative(10, 11, 0, 1000)
	require.NoError(t, err)
	syncs := 0
	p := &stopping{Partition: runningPartition(t)}
	p.eng.FinalGroupSync = func(context.Context, partkey.Key, groups.Bounds) ([]*ledger.Note, error) { syncs++; return nil, nil }
	require.True(t, p.syncGroupsOnce(t.Context(), &epoch.Stop{Book: epoch.Book{Log: native}}, native))
	require.Zero(t, syncs)

	st := &epoch.Stop{Book: epoch.Book{Log: mirrored}}
	for i := range 2 { // the span is opened again after a leader change
		st.Opened = &epoch.StopOpened{}
		require.False(t, p.syncGroupsOnce(t.Context(), st, native))
		require.True(t, p.syncGroupsOnce(t.Context(), st, native))
		require.Equal(t, i+1, syncs)
	}
}
