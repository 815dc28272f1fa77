package txnnote

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/producers"
)

func at(seconds int64) time.Time { return time.Unix(seconds, 0) }

func start(stay int64, who Identity) *Taking {
	return &Taking{ID: "x", Stay: at(stay), At: at(stay + 1), TimeoutMillis: 30000, Started: &who}
}

func afterLoss(before Passage, here *producers.Holder, all ...*Taking) Passage {
	l := Leaving{Lost: true, Before: before}
	slices.SortFunc(all, (*Taking).compare)
	l.Recollect(all, at(10))
	return l.Arrive(here)
}

func TestW32TheLastStartFencesAllBeforeIt(t *testing.T) {
	first, second := start(10, Identity{5, 1}), start(10, Identity{5, 2})
	first.At = at(99) // its instance's clock is ahead
	p := afterLoss(Passage{}, nil, first, second)
	require.True(t, p.Outdated(Identity{5, 1}))
	require.False(t, p.Outdated(Identity{5, 2}))
	require.False(t, p.Outdated(Identity{5, 9}), "it has raised its epoch")
	require.False(t, p.Outdated(Identity{8, 0}), "it has used up its epochs")
	require.NotEqual(t, Identity{5, 1}, p.Shown(Identity{5, 1}))
	require.EqualValues(t, 30000, p.There.TimeoutMillis)
}

func TestW32AStartOfAnEarlierStayFencesNobody(t *testing.T) {
	p := afterLoss(Passage{}, done(7, 3, 100), start(5, Identity{5, 2}))
	require.False(t, p.Outdated(Identity{5, 1}))
	require.False(t, p.Outdated(Identity{7, 3}))
	require.EqualValues(t, 60000, p.There.TimeoutMillis, "the coordinator's is newer")

	fenced := &producers.Holder{ProducerID: 7, TimeoutMillis: producers.FenceTimeoutMillis}
	require.EqualValues(t, 30000, afterLoss(Passage{}, fenced, start(5, Identity{5, 2})).There.TimeoutMillis)
}

func TestW32AStartFencesTheHolderOnTheSurvivor(t *testing.T) {
	before := Leaving{Holder: done(7, 3, 100)}.Arrive(nil)
	require.False(t, afterLoss(before, done(7, 3, 100)).Outdated(Identity{7, 3}))
	for _, given := range []Identity{{0, 0}, {7, 0}} {
		p := afterLoss(before, done(7, 3, 100), start(10, before.Shown(given)))
		require.True(t, p.Outdated(Identity{7, 3}))
		for ; given.Epoch < 6; given.Epoch++ {
			require.False(t, p.Outdated(before.Shown(given)), "%v", given)
		}
	}
}

func TestTakingsAreBoundedAndSinksGoFirst(t *testing.T) {
	earlier, raise := start(10, Identity{5, 1}), &Taking{ID: "x", Stay: at(10), At: at(12)}
	all := map[string]Takings{"x": {earlier, start(10, Identity{5, 2}), raise}}
	for n := range int64(mostTaken) {
		id := fmt.Sprint("sink-0-", n)
		all[id] = Takings{{ID: id, At: at(100 + n)}}
	}
	require.Equal(t, Takings{earlier, all["sink-0-0"][0]}, needless(all))
}
