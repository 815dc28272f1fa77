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
)

// quietRig has no active partition, and the cursor has seen all changes.
func quietRig(t testing.TB) (*rig, *active.Cursor) {
	r := newRig(t, idleParts)
	for p := range int32(idleParts) {
		r.write(p, rawBatch{base: 0, n: 2})
	}
	r.start()
	for p := range int32(idleParts) {
		r.reached(p, 2)
	}
	eventually(t, "quiet", func() bool { return len(r.eng.Active()) == 0 })
	require.Len(t, r.eng.Checkpoints(), idleParts)
	return r, new(r.eng.Now())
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

// Throttled answers stand for a session that proves nothing any more, although its connection holds.
func TestQuietEndsWhenNoAnswerVouches(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r, _ := quietRig(t)
		r.src.with("t", 0, func(*fakeLog) { r.src.sessions.throttle = true })
		since := time.Now()
		time.Sleep(time.Second)
		safe, _ := r.eng.Vouched()
		require.False(t, safe.IsZero() || safe.After(since))
		time.Sleep(2 * time.Second)
		unheard, _ := r.eng.Unheard()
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
		found[0].Poke()
		require.False(t, found[0].Mend(), "its wake-up was only late")
		require.True(t, found[1].Mend())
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
		time.Sleep(directEvery + time.Second)
		require.Equal(t, []string{"t"}, r.eng.Unwatched(), "the next poll asks for the topic")
	})
}
