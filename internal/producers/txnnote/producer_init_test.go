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

func start(stay int64, who Identity) *ProducerInit {
	return &ProducerInit{ID: "x", SwitchedAt: at(stay), At: at(stay + 1), TimeoutMillis: 30000, Started: &who}
}

func afterLoss(before IDState, here *producers.Holder, all ...*ProducerInit) IDState {
	l := OldClusterState{Lost: true, Before: before}
	slices.SortFunc(all, (*ProducerInit).compare)
	l.ApplyInits(all, at(10))
	return l.NewState(here)
}

func TestW32TheLastStartFencesAllBeforeIt(t *testing.T) {
	first, second := start(10, Identity{5, 1}), start(10, Identity{5, 2})
	first.At = at(99) // its instance's clock is ahead
	p := afterLoss(IDState{}, nil, first, second)
	require.True(t, p.Outdated(Identity{5, 1}))
	require.False(t, p.Outdated(Identity{5, 2}))
	require.False(t, p.Outdated(Identity{5, 9}), "it has raised its epoch")
	require.False(t, p.Outdated(Identity{8, 0}), "it has used up its epochs")
	require.NotEqual(t, Identity{5, 1}, p.ClientIdentity(Identity{5, 1}))
	require.EqualValues(t, 30000, p.Newest.TimeoutMillis)
}

func TestW32AStartOfAnEarlierStayFencesNobody(t *testing.T) {
	p := afterLoss(IDState{}, done(7, 3, 100), start(5, Identity{5, 2}))
	require.False(t, p.Outdated(Identity{5, 1}))
	require.False(t, p.Outdated(Identity{7, 3}))
	require.EqualValues(t, 60000, p.Newest.TimeoutMillis, "the coordinator's is newer")

	fenced := &producers.Holder{ProducerID: 7, TimeoutMillis: producers.FenceTimeoutMillis}
	require.EqualValues(t, 30000, afterLoss(IDState{}, fenced, start(5, Identity{5, 2})).Newest.TimeoutMillis)
}

func TestW32AStartFencesTheHolderOnTheSurvivor(t *testing.T) {
	before := OldClusterState{Holder: done(7, 3, 100)}.NewState(nil)
	require.False(t, afterLoss(before, done(7, 3, 100)).Outdated(Identity{7, 3}))
	for _, given := range []Identity{{0, 0}, {7, 0}} {
		p := afterLoss(before, done(7, 3, 100), start(10, before.ClientIdentity(given)))
		require.True(t, p.Outdated(Identity{7, 3}))
		for ; given.Epoch < 6; given.Epoch++ {
			require.False(t, p.Outdated(before.ClientIdentity(given)), "%v", given)
		}
	}
}

func TestTakingsAreBoundedAndSinksGoFirst(t *testing.T) {
	earlier, raise := start(10, Identity{5, 1}), &ProducerInit{ID: "x", SwitchedAt: at(10), At: at(12)}
	all := map[string]ProducerInits{"x": {earlier, start(10, Identity{5, 2}), raise}}
	for n := range int64(maxInitIDs) {
		id := fmt.Sprint("sink-0-", n)
		all[id] = ProducerInits{{ID: id, At: at(100 + n)}}
	}
	require.Equal(t, ProducerInits{earlier, all["sink-0-0"][0]}, obsoleteInits(all))
}
