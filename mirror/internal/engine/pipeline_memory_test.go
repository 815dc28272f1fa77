package engine

import (
	"sync"
	"testing"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/priority"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// Many partitions with small batches, a destination that stands still: what is
// fetched, and what is made of it, stays within the limit and what was let in
// last, whatever the queues of so many partitions might hold.
func TestMemoryOfManyPartitions(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		const parts, batches = 60, 40
		r := newRig(t, parts)
		r.tuning.Lanes = 1 // the fake holds its lock while the test stalls a write
		r.memory, r.tuning.KeepBatches = 256<<10, false
		const first = 1000 // so that all batches are of one size
		size := rawBatch{base: first, n: 60}.bytes().Size()
		r.src.answerMax = batches / 2 * size // they are all joined: no batch keeps a response
		var all int64
		for p := range int32(parts) {
			r.write(p, rawBatch{base: first, n: 60})
		}
		r.start()
		for p := range int32(parts) { // a destination that stands still lets none begin
			r.reached(p, first+60)
		}
		hold, held := make(chan struct{}), make(chan struct{}, parts*batches)
		r.dst.with("t", 0, func(*fakeLog) {
			r.dst.onProduce = func(partkey.Key, *fakeLog, protocol.Batch) (int16, bool) {
				held <- struct{}{}
				<-hold
				return 0, false
			}
		})
		for p := range int32(parts) {
			r.src.with("t", p, func(l *fakeLog) {
				for i := int64(1); i < batches; i++ {
					l.append(rawBatch{base: first + 60*i, n: 60}.bytes())
					all += int64(size)
				}
			})
		}
		require.Greater(t, all, 8*r.memory)
		let := sync.OnceFunc(func() { close(hold) })
		defer let()
		<-held
		var queued int64
		eventually(t, "standstill", func() bool {
			queued = 0
			_, recoding := r.eng.workers.Load()
			ready := r.eng.Memory.pools[priority.Ordinary].Waiting() > 0 && recoding == 0
			for p := range int32(parts) {
				queued += int64(r.eng.Partition("t", p).pipe.Snapshot().Queued)
			}
			return ready
		})
		used := r.eng.Memory.Used()
		require.LessOrEqual(t, used, 3*r.memory, "what is made of what was let in comes on top")
		require.LessOrEqual(t, queued, used, "nothing is queued that doesn't count")
		let()
		for p := range int32(parts) {
			r.reached(p, first+60*batches)
			r.same(p)
		}
		require.NotZero(t, testutil.ToFloat64(r.met.merged.WithLabelValues("m", "t")))
	})
}
