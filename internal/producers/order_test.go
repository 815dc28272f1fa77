package producers

import (
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

// A producer sends its unanswered batches in any order through any instance. After an error it begins again with the
// oldest. The broker would take whichever comes first.
func TestW17FirstBatchAtTheBrokerIsTheOldest(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var instances [3]OrderGuard
		last := rapid.SampledFrom([]int32{10, math.MaxInt32 - 24}).Draw(t, "last sequence here")
		lost := rapid.Int32Range(0, 2).Draw(t, "batches lost with the source")
		stop := &FailoverState{End: 10}
		if rapid.Bool().Draw(t, "noted") {
			stop.Producers = Set{7: {Batches: []Batch{{Sequence: last, Count: 10}, {Offset: 10, Sequence: last + 10, Count: 10}}}}
		}
		inOrder := []int32{0, 1, 2, 3, 4}
		sends := rapid.Permutation(inOrder).Draw(t, "first try")[:rapid.IntRange(1, 5).Draw(t, "arrive")]
		for try := range len(instances) + 2 {
			o := &instances[rapid.IntRange(0, len(instances)-1).Draw(t, "instance")]
			for _, n := range sends {
				b := wire(7, Batch{Sequence: (last + 10*(1+lost+n)) & math.MaxInt32, Count: 10})
				if o.Admit(PartitionProducer{ID: 7}, b, stop.IsNextBatch(b), time.Now()) {
					require.Zero(t, n, "try %d", try)
					return
				}
				require.False(t, n == 0 && lost == 0 && stop.Producers != nil, "the expected batch needs no retry")
			}
			sends = inOrder
		}
		t.Fatal("the producer never gets through")
	})
}

func TestW17OrderLeavesKnownProducersToTheBroker(t *testing.T) {
	var o OrderGuard
	now, who := time.Now(), PartitionProducer{ID: 7}
	admits := func(sequence int32, epoch int16) bool {
		return o.Admit(who, wire(7, Batch{Sequence: sequence, Count: 1, Epoch: epoch}), false, now)
	}
	require.False(t, admits(5, 0))
	require.False(t, admits(5, 1), "it is another batch")
	require.True(t, admits(0, 1))
	require.False(t, admits(1, 1), "the broker may have refused the first one")
	o.MarkWritten(who)
	require.True(t, admits(9, 1))
	now, who = now.Add(Retention+time.Hour), PartitionProducer{ID: 8}
	require.True(t, admits(0, 0))
	require.Len(t, o.states, 1)
}
