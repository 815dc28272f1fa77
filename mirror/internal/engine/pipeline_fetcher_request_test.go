package engine

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
)

const idleParts = 20

// idleRig has mirrored two records of each partition.
func idleRig(t testing.TB, prepare func(src *fakeBroker)) *rig {
	r := newRig(t, idleParts)
	r.tuning.FetchWaitMax = 10 * time.Millisecond
	r.farAway = time.Hour // one fetcher, also on a busy machine
	prepare(r.src)
	for p := range int32(idleParts) {
		r.write(p, rawBatch{base: 0, n: 2})
	}
	r.start()
	for p := range int32(idleParts) {
		r.reached(p, 2)
	}
	// Below Fetch v12, a partition stays out of the requests while its epoch is checked.
	since := time.Now()
	for _, p := range r.eng.All() {
		eventually(t, "an answer at the end", func() bool { return p.Status().LastFetch.After(since) })
	}
	return r
}

// afterFetches waits for n more requests, and returns the source's counts.
func (r *rig) afterFetches(n int) (now fakeSessions) {
	look := func() int {
		r.src.mu.Lock()
		defer r.src.mu.Unlock()
		now = r.src.sessions
		return now.requests
	}
	before := look()
	eventually(r.t, "fetches", func() bool { return look() >= before+n })
	return now
}

func TestIdlePartitionsAreConfirmedWithoutBeingNamed(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *bubble.T) {
		for _, version := range []int16{7, 12, 18} {
			r := idleRig(t, func(b *fakeBroker) { b.maxFetch = version })
			before, since := r.afterFetches(0), time.Now()
			r.write(3, rawBatch{base: 2, n: 1})
			r.reached(3, 3)
			after := r.afterFetches(5)
			require.Equal(t, 1, after.named-before.named)
			require.Equal(t, 1, after.answered-before.answered)
			s, _ := r.store.Partition("t", 7).Live.Status()
			require.True(t, r.eng.Partition("t", 7).Status().LastFetch.After(since))
			require.EqualValues(t, 2, s.SourceEnd)
			require.Empty(t, s.Error)

			r.src.with("t", 7, func(l *fakeLog) { l.start = 2 })
			eventually(t, "the new log start", func() bool { return r.store.Partition("t", 7).Log.Start == 2 })
			r.stop()
		}
	})
}

// A throttled response is as empty as one that confirms every partition.
func TestThrottledSessionConfirmsNothing(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := idleRig(t, func(*fakeBroker) {})
		r.src.with("t", 0, func(*fakeLog) { r.src.sessions.throttle = true })
		before := r.afterFetches(2)
		heard := r.eng.Partition("t", 0).Status().LastFetch
		r.write(0, rawBatch{base: 2, n: 1})
		r.afterFetches(4)
		require.Equal(t, heard, r.eng.Partition("t", 0).Status().LastFetch)
		r.src.with("t", 0, func(*fakeLog) { r.src.sessions.throttle = false })
		r.reached(0, 3)
		require.Equal(t, before.opened, r.afterFetches(1).opened)
	})
}

func TestEvictedSessionAndFullCache(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := idleRig(t, func(*fakeBroker) {})
		for i, full := range []bool{false, true, false} {
			r.src.with("t", 0, func(*fakeLog) { r.src.sessions.byID, r.src.sessions.full = nil, full })
			r.write(5, rawBatch{base: int64(2 + i), n: 1})
			r.reached(5, int64(3+i))
			before := r.afterFetches(4)
			after, want := r.afterFetches(2), 0
			if full {
				want = idleParts * (after.requests - before.requests)
			}
			require.Equal(t, want, after.named-before.named)
		}
		r.same(5)
		require.Zero(t, r.met.fetchErrs.DeletePartialMatch(map[string]string{"mirror": "m"}), "a lost session is no error")
	})
}

func TestSourceWithoutSessions(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := idleRig(t, func(b *fakeBroker) { b.maxFetch = 6 })
		r.write(5, rawBatch{base: 2, n: 1})
		r.reached(5, 3)
		require.Zero(t, r.afterFetches(1).opened)
	})
}

// A broker moves the last stable offset after the high watermark, and a session doesn't report that.
func TestStableOffsetMovesAlone(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := idleRig(t, func(*fakeBroker) {})
		r.src.with("t", 0, func(l *fakeLog) { l.lso = 2 })
		r.write(0, rawBatch{base: 2, n: 1, pid: 9, txn: true}, rawBatch{base: 3, n: 1, pid: 9, control: true})
		p := r.eng.Partition("t", 0)
		eventually(t, "the marker in the window", func() bool { return p.pipe.Snapshot().FetchedEnd == 4 })
		r.afterFetches(6)
		r.src.with("t", 0, func(l *fakeLog) { l.lso = -1 })
		r.reached(0, 4)
		r.same(0)
	})
}
