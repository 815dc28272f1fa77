package engine

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
)

func TestABacklogOfFewPartitionsGetsLargerBatches(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		const records = 1000 // about 100 KB
		r := mergingRig(t, 0)
		three := func(from int64) {
			r.write(0, rawBatch{base: from, n: records, pad: 80}, rawBatch{base: from + records, n: records, pad: 80},
				rawBatch{base: from + 2*records, n: records, pad: 80})
			r.reached(0, from+3*records)
		}
		r.start()
		for i := range int64(3) {
			three(i * 3 * records)
		}
		require.Equal(t, []int32{records, records, records, 3 * records, 3 * records}, r.produced(0))
		r.same(0)
	})
}

// The first Fetch of a new partition asks for its share of one response.
func TestFirstFetchAsksForLittle(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t, 4)
		r.tuning.FetchMaxBytes, r.farAway = 1<<20, time.Hour
		var limits []int32
		r.src.onFetch = func(q *kmsg.FetchRequest) {
			for _, p := range q.Topics[0].Partitions {
				if p.Partition == 3 { // it is added last
					limits = slices.Compact(append(limits, p.PartitionMaxBytes))
				}
			}
		}
		r.start()
		for end := range int64(2) {
			r.write(3, rawBatch{base: end, n: 1})
			r.reached(3, end+1)
		}
		r.src.with("t", 3, func(*fakeLog) { require.Equal(t, []int32{256 << 10, 1 << 20}, limits) })
	})
}
