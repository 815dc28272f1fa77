package engine

import (
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/mirror/internal/batchtest"
)

func (r *farRig) fetchers() int {
	n, _ := r.eng.workers.Load()
	return n
}

func (r *farRig) connections() (n int) {
	r.src.with("t", 0, func(*fakeLog) { n = len(r.src.open) })
	return n
}

func TestADistantSourceHasManyFetchersOnlyWhileItsTrafficNeedsThem(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		const parts = 6
		r := newFarRig(t, parts, 16_000, 40e6)
		r.start()
		r.copies(0.3)
		require.Equal(t, parts, r.fetchers(), "none without a partition")
		r.copies(1)
		// flow appends so many records to each partition, ten times a second for two minutes.
		flow := func(records, pad int) {
			for range 1200 {
				r.src.with("t", 0, func(*fakeLog) {
					for p := range int32(parts) {
						l := r.src.log("t", p)
						l.append(batchtest.Batch{Base: l.end(), N: records, Pad: pad}.Bytes())
					}
				})
				time.Sleep(farTrip)
			}
		}
		flow(1, farRecord)
		require.Equal(t, parts, r.fetchers(), "one connection would be too slow")
		flow(1, 100)
		require.Equal(t, 1, r.fetchers())
		for p := range int32(parts) {
			var end int64
			r.src.with("t", p, func(l *fakeLog) { end = l.end() })
			r.reached(p, end)
			r.same(p)
		}
	})
}

func TestABacklogLeavesConnectionsToClientsThatAreTurnedAway(t *testing.T) {
	for _, parts := range []int32{1, 40} {
		bubble.Sub(t, strconv.Itoa(int(parts)), func(t *bubble.T) {
			r := newFarRig(t, parts, 16_000, 400e6)
			r.start()
			r.copies(0.1)
			busy := r.connections()
			require.Greater(t, busy, 30)

			r.unanswered.Add(1) // A client has sent nonsense.
			time.Sleep(2 * time.Second)
			require.Greater(t, r.connections(), 30)

			// Clients take each connection that becomes free, until only ten are left.
			for range 12 {
				if n := r.connections(); n > 10 {
					r.src.with("t", 0, func(*fakeLog) { r.src.mostOpen = 1 })
					r.unanswered.Add(1)
				}
				time.Sleep(time.Second / 2)
				r.src.with("t", 0, func(*fakeLog) { r.src.mostOpen = 0 })
				time.Sleep(time.Second / 2)
			}
			require.LessOrEqual(t, r.connections(), 10)

			r.copies(1)
			time.Sleep(2 * time.Minute)
			r.open = 0
			r.fillUpTo(16_000, 450e6)
			r.copies(1)
			require.Greater(t, r.open, 30, "the mirror takes them back later")
		})
	}
}

// remoteReads makes the source read as from tiered storage: on ten threads, and for 500 ms at most.
func (r *farRig) remoteReads(each time.Duration) (waited *time.Duration) {
	const patience = 500 * time.Millisecond
	freeAt := make([]time.Time, 10)
	waited = new(time.Duration)
	late := false
	r.src.hurry = true
	r.src.onFetch = func(*kmsg.FetchRequest) {
		slices.SortFunc(freeAt, time.Time.Compare)
		*waited = max(time.Until(freeAt[0]), 0) + each
		late = *waited > patience
		if !late {
			freeAt[0] = time.Now().Add(*waited)
		}
	}
	r.src.garble = func(_ int32, records []byte) []byte {
		if late {
			return nil
		}
		return records
	}
	r.src.delay = func(q kmsg.Request) time.Duration {
		if q.Key() != int16(kmsg.Fetch) {
			return 0
		}
		return min(*waited, patience)
	}
	return waited
}

func TestRangesDoNotCrowdTheReadersOfTieredStorage(t *testing.T) {
	for _, each := range []time.Duration{100 * time.Millisecond, 300 * time.Millisecond} {
		bubble.Sub(t, each.String(), func(t *bubble.T) {
			r := newFarRig(t, 1, 16_000, 300e6)
			waited := r.remoteReads(each)
			r.start()
			r.copies(0.4)
			require.Greater(t, r.copies(0.7), 2*oneConnection)
			r.src.with("t", 0, func(*fakeLog) { require.Less(t, *waited, 2*each, "another reader keeps half of its speed") })
			r.copies(1)
			require.Less(t, t.Net.Carried("test", "far"), r.backlog*11/10)
		})
	}
}
