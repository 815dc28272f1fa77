package groups

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
)

// After the way back, the partitions align one by one. Offsets on the first must wait for the output in the last.
func TestR9ASwitchExcusesNoPartition(t *testing.T) {
	var gate commitBarrier
	switched, failedOver := partkey.Of("output", 0), partkey.Of("other", 0)
	for _, m := range []CopyState{Copying, FailedOver, Stalled} {
		gate.observe(map[partkey.Key]CopyProgress{switched: {State: m, Switched: m != Copying}, failedOver: {State: m}}, time.Now())
	}
	require.False(t, gate.lagStates[switched].exempt)
	require.True(t, gate.lagStates[failedOver].exempt)

	ofAWave, created := partkey.Of("wave", 0), partkey.Of("new", 0)
	gate.observe(map[partkey.Key]CopyProgress{ofAWave: {State: Stalled, Stored: -1, Switched: true}, created: {}}, time.Now())
	require.False(t, gate.lagStates[ofAWave].exempt, "a wave that goes back is new only to the gate")
	require.True(t, gate.lagStates[created].exempt)
}
