package engine

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/mirror/internal/chunks"
	"github.com/lockstep-kafka/lockstep/protocol"
)

func TestAStopsCopyKeepsMergedAppendTimes(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		a, b := newSite(t, "A"), newSite(t, "B")
		b.compact = true
		b.unclean.Store(true) // batches stay apart
		a.write(3)
		a.write(2)
		b.mirrors(a)
		b.shows(offsets(0, 5, 0))
		rec := protocol.NewRecoder(protocol.DefaultMaxOut)
		b.phys.with("t", 0, func(l *fakeLog) { // the first batch becomes what a pressed run writes
			var parts []protocol.Batch
			for i := range 3 {
				parts = append(parts, appendTimes(t, i, int64(i))...)
			}
			stamp, _ := l.batches[0].ReadStamp()
			stamp.Flags = epoch.FlagRenumbered | epoch.FlagLogAppend
			merged, err := chunks.Recode(rec, nil, parts, stamp)
			require.NoError(t, err)
			merged.SetBase(0, l.batches[0].PartitionLeaderEpoch())
			l.batches[0] = merged
			l.land(rawBatch{n: 2}.bytes())
		})
		before := b.content()
		a.phys.close()
		b.want(epoch.StateStopped)
		b.is(epoch.StateStopped)
		require.Equal(t, before, b.content())

		var times [][]int64 // of each batch of the copy, as far as they are append times
		b.phys.with("t", 0, func(l *fakeLog) {
			for _, raw := range l.batches[3:] {
				h := logread.Header(raw)
				out, merged, err := logread.Restore(rec, append(protocol.Batch(nil), raw...), h.V, h.Epoch)
				require.NoError(t, err)
				var of []int64
				if merged {
					require.NoError(t, rec.EachAppendTime(out, 0, func(one protocol.Batch) bool {
						of = append(of, one.MaxTimestamp())
						return true
					}))
				}
				times = append(times, of)
			}
		})
		require.Equal(t, [][]int64{{1000, 1001, 1002}, nil}, times)
	})
}
