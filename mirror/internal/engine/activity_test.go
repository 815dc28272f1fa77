package engine

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/mirror/internal/active"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fetchsession"
	"github.com/lockstep-kafka/lockstep/mirror/internal/pipeline"
)

// quietRig has no active partition, and the cursor has seen all changes.
func quietRig(t testing.TB) (*rig, *active.Cursor) { return quietRigOf(t, idleParts) }

func quietRigOf(t testing.TB, parts int32) (*rig, *active.Cursor) {
	r := newRig(t, parts)
	for p := range parts {
		r.write(p, rawBatch{base: 0, n: 2})
	}
	r.start()
	for p := range parts {
		r.reached(p, 2)
	}
	eventually(t, "quiet", func() bool { return len(r.eng.Active()) == 0 })
	require.Len(t, r.eng.Checkpoints(), int(parts))
	return r, new(r.eng.ChangeCursor())
}

func TestOnlyChangesAreVisited(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r, seen := quietRig(t)
		time.Sleep(2 * fetchsession.Lifetime)
		r.meta()
		changed, _ := r.eng.Changed(seen)
		require.Empty(t, changed)
		require.Zero(t, r.eng.Working())
		require.Empty(t, r.eng.Audit())
		require.Equal(t, Lag{}, r.eng.Partition("t", 7).Lag())

		r.write(3, rawBatch{base: 2, n: 1})
		r.reached(3, 3)
		eventually(t, "quiet again", func() bool { return len(r.eng.Active()) == 0 })
		changed, _ = r.eng.Changed(seen)
		require.Equal(t, []*Partition{r.eng.Partition("t", 3)}, changed)
		require.Len(t, r.eng.Checkpoints(), 1)
	})
}

func TestABusyPartitionLeavesACrowdedSession(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		const parts = 300
		r, _ := quietRigOf(t, parts)
		crowd := func() (size int, requests int32) {
			r.src.with("t", 0, func(*fakeLog) {
				for _, s := range r.src.sessions.byID {
					if len(s.parts) > size {
						size, requests = len(s.parts), s.epoch
					}
				}
			})
			return size, requests
		}
		end := int64(2)
		write := func() {
			began := time.Now()
			r.write(3, rawBatch{base: end, n: 1})
			end++
			r.reached(3, end)
			require.Less(t, time.Since(began), r.eng.Tuning.FetchWaitMax/2, "no record waits for a long poll")
		}
		for range 2 { // the second time, the partner is there already
			for range 5 {
				write()
			}
			size, before := crowd()
			require.Equal(t, parts-1, size)
			began := time.Now()
			for range 40 {
				write()
			}
			_, after := crowd()
			require.LessOrEqual(t, int(after-before), 8+int(time.Since(began)/r.eng.Tuning.FetchWaitMax))
			time.Sleep(22 * time.Second)
			size, _ = crowd()
			require.Equal(t, parts, size)
			require.Empty(t, r.eng.Audit())
		}
	})
}

// Throttled responses simulate a fetch session that no longer confirms that its partitions are idle, although its connection is open.
func TestQuietEndsWhenNoResponseVouches(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r, _ := quietRig(t)
		r.src.with("t", 0, func(*fakeLog) { r.src.sessions.throttle = true })
		since := time.Now()
		time.Sleep(time.Second)
		safe, _ := r.eng.InactiveFetchTimes()
		require.False(t, safe.IsZero() || safe.After(since))
		time.Sleep(2 * time.Second)
		unheard, _ := r.eng.NeedingProbe()
		require.Len(t, unheard, idleParts)
		require.True(t, unheard[0].Lag().Unknown)
	})
}

func TestTheAuditFindsWhatHasNotWokenAPartition(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r, _ := quietRig(t)
		pause := func(n int32) {
			r.store.mu.Lock()
			defer r.store.mu.Unlock()
			e := *r.store.parts[partkey.Of("t", n)]
			e.Command = &ledger.Command{Mirror: "m", Topic: "t", Partition: n, Seq: 1, Desired: epoch.StatePaused}
			r.store.parts[partkey.Of("t", n)] = &e
		}
		pause(1)
		pause(2)
		found := r.eng.Audit()
		require.Len(t, found, 2)
		found[0].CheckLedger()
		require.False(t, found[0].WakeIfStillInactive(), "its wake-up was only late")
		require.True(t, found[1].WakeIfStillInactive())
		eventually(t, "the pause", func() bool { return found[1].Status().State == epoch.StatePaused })
		require.Contains(t, r.eng.Active(), found[1].Partition, "a paused partition's lag has to be asked for")
	})
}

func TestTheWatchTellsOfANewLeader(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r, _ := quietRig(t)
		require.Equal(t, []string{"t"}, r.eng.Unwatched())
		go r.eng.WatchDirect(t.Context(), time.Minute)
		eventually(t, "all are watched", func() bool { return len(r.eng.Unwatched()) == 0 })
		r.dst.with("t", 4, func(l *fakeLog) { l.epoch++ })
		time.Sleep(directPollInterval + time.Second)
		require.Equal(t, []string{"t"}, r.eng.Unwatched(), "the next poll asks for the topic")
	})
}

func TestAStretchThatCantBeReadIsNoAlarmAtOnce(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r, _ := quietRig(t)
		p, w := r.eng.Partition("t", 4), &directWatcher{Engine: r.eng, unread: map[*Partition]unreadRange{}}
		_, dst := p.leaders()
		wrong := dst
		wrong.Epoch++
		own := &pipeline.ForeignRange{To: 1}
		require.False(t, w.inspectForeignRange(t.Context(), p, wrong, own))
		require.True(t, w.inspectForeignRange(t.Context(), p, dst, own))
		require.Nil(t, p.incidents.direct.Load())

		own = new(*own)
		for try := 1; try <= directTries; try++ {
			require.Equal(t, try == directTries, w.inspectForeignRange(t.Context(), p, wrong, own))
		}
		require.NotNil(t, p.incidents.direct.Load())
	})
}
