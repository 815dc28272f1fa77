package topicrules

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

func TestOnlyItsOwnMirrorSelectsAStandIn(t *testing.T) {
	const ours, theirs = ledger.DrillPrefix + "a_0", ledger.DrillPrefix + "b_0"
	for _, exclude := range [][]string{nil, {"__.*"}} {
		f, err := NewTopicFilter([]string{".*"}, exclude)
		require.NoError(t, err)
		drilling := WithDrills(f, func(name string) bool { return name == ours })
		require.False(t, f.Match(ours))
		require.True(t, drilling.Match(ours))
		require.False(t, drilling.FailsOver(ours))
		ok, why := drilling.Select(theirs, false)
		require.False(t, ok)
		require.Empty(t, why)
	}
}
