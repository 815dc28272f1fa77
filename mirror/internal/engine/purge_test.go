package engine

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/mirror/internal/destlog"
)

// A former source has offsets 0 to 3, two records that the failback hides, and then the mirrored offsets 4 to 7.
func TestAPurgeKeepsWhatIsShownAndRecentTruncations(t *testing.T) {
	for name, x := range map[string]struct {
		age  time.Duration // of the records that are hidden
		want map[int64]int64
	}{
		"a recent cut": {time.Hour, map[int64]int64{1: 0, 2: 2, 3: 2, 4: 4, 6: 4, 8: 4}},
		"an old cut":   {destlog.DivergedRetention + time.Hour, map[int64]int64{1: 0, 2: 2, 3: 2, 4: 6, 5: 6, 6: 8, 8: 8}},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *bubble.T) {
				a, b := newSite(t, "A"), newSite(t, "B")
				a.tuning.KeepBatches = true
				a.write(2)
				a.write(2)
				b.mirrors(a)
				b.shows(offsets(0, 4, 0))
				b.stopped()
				a.phys.with("t", 0, func(l *fakeLog) {
					l.append(rawBatch{base: 4, n: 2, maxTS: time.Now().Add(-x.age).UnixMilli()}.bytes())
				})
				b.write(2)
				b.write(2)
				a.mirrors(b)
				eventually(t, "the failback", func() bool { return a.end() == 10 })
				log, dst := a.eng.Reader("t", 0, false), a.phys.cluster().Leader("t", 0)
				for start, want := range x.want {
					r := a.rec().Next()
					r.Log.Start = start
					require.NoError(t, a.eng.dst.With(t.Context(), dst.Addr, func(c *kconn.Conn) error {
						got, _, err := log.PurgeEnd(t.Context(), c, r, dst, destlog.Ends{End: 10})
						require.Equal(t, want, got, "start %d", start)
						return err
					}))
				}
			})
		})
	}
}

// The proxy shows the first visible batch as the start. That must not lie above the source's.
func TestAPurgeKeepsTheBatchBeforeAHole(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		a, b := newSite(t, "A"), newSite(t, "B")
		b.tuning.KeepBatches = true
		a.phys.with("t", 0, func(l *fakeLog) {
			for _, base := range []int64{0, 2, 7} {
				l.batches = append(l.batches, rawBatch{base: base, n: 2}.bytes())
			}
		})
		b.mirrors(a)
		eventually(t, "the copy", func() bool { return b.end() == 6 })
		log, dst := b.eng.Reader("t", 0, false), b.phys.cluster().Leader("t", 0)
		for start, want := range map[int64]int64{2: 2, 4: 2, 6: 2, 7: 4} {
			r := b.rec().Next()
			r.Log.Start = start
			require.NoError(t, b.eng.dst.With(t.Context(), dst.Addr, func(c *kconn.Conn) error {
				got, _, err := log.PurgeEnd(t.Context(), c, r, dst, destlog.Ends{End: 6})
				require.Equal(t, want, got, "start %d", start)
				return err
			}))
		}
	})
}
