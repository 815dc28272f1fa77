package groups

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
)

// After the way back, the partitions align one by one. Offsets on the first must wait for the output in the last.
func TestR9ASwitchExcusesNoPartition(t *testing.T) {
	var gate offsetGate
	switched, failedOver := partkey.Of("output", 0), partkey.Of("other", 0)
	for _, m := range []Motion{Moving, Ended, Stalled} {
		gate.observe(map[partkey.Key]Reach{switched: {Motion: m, Switched: m != Moving}, failedOver: {Motion: m}}, time.Now())
	}
	require.False(t, gate.standings[switched].excused)
	require.True(t, gate.standings[failedOver].excused)

	ofAWave, created := partkey.Of("wave", 0), partkey.Of("new", 0)
	gate.observe(map[partkey.Key]Reach{ofAWave: {Motion: Stalled, Stored: -1, Switched: true}, created: {}}, time.Now())
	require.False(t, gate.standings[ofAWave].excused, "a wave that goes back is new only to the gate")
	require.True(t, gate.standings[created].excused)
}
