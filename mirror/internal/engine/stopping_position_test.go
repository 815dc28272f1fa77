package engine

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
)

// The destination's retention may empty an idle partition before the source's does. Clients' writes must still begin where the source's log
// ends.
func TestAFailoverKeepsThePositionOfAnEmptiedLog(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		a, b := newSite(t, "A"), newSite(t, "B")
		a.write(2)
		a.write(2)
		b.mirrors(a)
		b.shows(offsets(0, 4, 0))
		b.holdsAll()
		b.phys.with("t", 0, func(l *fakeLog) { l.start, l.batches = l.end(), nil })
		require.EqualValues(t, 4, b.stopped().Left.Offset)
	})
}

// Retention or DeleteRecords may have moved the log's start beyond the first span's.
func TestAFailoverCopiesACompactedLogFromItsStart(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		a, b := newSite(t, "A"), newSite(t, "B")
		b.compact = true
		b.unclean.Store(true) // batches stay apart
		for range 3 {
			a.write(2)
		}
		b.mirrors(a)
		b.shows(offsets(0, 6, 0))
		b.holdsAll()
		b.phys.with("t", 0, func(l *fakeLog) {
			l.start, l.batches = 2, l.batches[1:]
			l.land(rawBatch{base: 0, n: 2}.bytes())
		})
		a.phys.close()
		require.EqualValues(t, 6, b.stopped().Left.Offset)
		require.Equal(t, []int64{2, 3, 4, 5}, b.offsets())
		require.Empty(t, b.deadBehind())
	})
}
