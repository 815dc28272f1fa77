package txnnote

import (
	"encoding/json"
	"maps"
	"math"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/producers"
)

func done(id int64, epoch int16, start int64) *producers.Holder {
	return &producers.Holder{ProducerID: id, Epoch: epoch, State: "CompleteCommit", StartMillis: start, TimeoutMillis: 60000}
}

func TestOneProducerOverThreeSwitchesW5(t *testing.T) {
	client := Identity{7, 3}
	first := OldClusterState{Holder: done(7, 3, 100), Written: Sequences{"t": {0: 10, 1: 5}}}.NewState(nil)
	require.Equal(t, &client, first.Client)

	back := OldClusterState{
		Holder:   done(0, 0, 200),
		Written:  Sequences{"t": {0: math.MaxInt32}},
		Before:   first,
		Adoption: &Adoption{Client: client, Broker: Identity{0, 0}},
	}.NewState(done(7, 3, 100))
	require.Equal(t, &client, back.Client)
	require.Equal(t, Sequences{"t": {0: 9, 1: 5}}, back.Next)

	asleep := OldClusterState{Holder: done(7, 3, 100), Before: back}.NewState(done(0, 0, 200))
	require.Equal(t, &client, asleep.Client)
	require.Equal(t, back.Next, asleep.Next)

	successor := OldClusterState{
		Holder:   done(7, 5, 300),
		Before:   back,
		Adoption: &Adoption{Client: client, Broker: Identity{7, 4}},
	}.NewState(done(0, 0, 200))
	require.Equal(t, &Identity{7, 5}, successor.Client)
	require.Empty(t, successor.Next)
	require.True(t, successor.Outdated(client))
	require.True(t, successor.Outdated(Identity{0, 0}), "the coordinator here would accept it")

	lost := OldClusterState{Lost: true, Before: back, Adoption: &Adoption{Client: client, Broker: Identity{7, 4}}}.NewState(done(0, 0, 200))
	require.True(t, lost.MustAbort)
	require.Equal(t, Identity{7, 4}, IdentityOf(lost.Newest))
}

func TestSameProducerIDOnBothClustersW16(t *testing.T) {
	p := OldClusterState{Holder: done(0, 2, 100)}.NewState(nil)
	for epoch := range int16(5) {
		given := Identity{0, epoch}
		shown := p.ClientIdentity(given)
		require.NotEqual(t, *p.Client, shown)
		require.False(t, p.Outdated(shown))
		require.Equal(t, given, shown.WithoutAlias())
		require.Equal(t, epoch < 2, p.Outdated(given))
	}
	require.Equal(t, p.ClientIdentity(Identity{0, 1}),
		*OldClusterState{Holder: done(0, 1, 200), Before: p}.NewState(done(0, 2, 100)).Client)
}

func TestLaterProducerOnTheNewClusterIsLeftAlone(t *testing.T) {
	require.Nil(t, OldClusterState{Holder: done(1, 0, 100)}.NewState(done(2, 0, 200)).Client)
}

func TestTrimKeepsWhatWasUsedLast(t *testing.T) {
	s := Snapshot{IDs: map[string]IDState{"old": {Newest: done(1, 0, 100)}, "new": {Newest: done(2, 0, 200)}}}
	dropped, err := s.trim(150)
	require.NoError(t, err)
	require.Equal(t, 1, dropped)
	require.Contains(t, s.IDs, "new")
}

func TestTrimKeepsTheIDThatASinkUsesNext(t *testing.T) {
	taken := func(id int64) IDState {
		return IDState{Newest: &producers.Holder{ProducerID: id, State: "Empty", StartMillis: -1}}
	}
	s := Snapshot{
		IDs: map[string]IDState{
			"s-0-1": {Newest: done(1, 1, 100)},
			"s-0-2": taken(2),
			"s-0-3": {Newest: done(3, 1, 200)},
			"s-0-4": taken(4),
		},
	}
	_, err := s.trim(250)
	require.NoError(t, err)
	require.ElementsMatch(t, []string{"s-0-3", "s-0-4"}, slices.Collect(maps.Keys(s.IDs)))
}

func TestLearnedSequencesGoOnToTheNextClusterW5(t *testing.T) {
	adoption := &Adoption{Client: Identity{7, 3}, Broker: Identity{0, 0}, Aborted: true}
	next := OldClusterState{
		Holder: done(0, 0, 200), Before: IDState{Next: Sequences{"void": {0: 1}}}, Adoption: adoption,
		First: Sequences{"t": {0: 40}}, Written: Sequences{"t": {0: 2}},
	}.NewState(done(7, 3, 100))
	require.Equal(t, Sequences{"t": {0: 42}}, next.Next)
	require.True(t, next.Partial, "the other partitions are still to be learned")
	require.True(t, OldClusterState{Holder: done(7, 3, 100), Before: next}.NewState(done(0, 0, 200)).Partial)
	require.False(t, OldClusterState{Holder: done(7, 9, 300), Before: next}.NewState(done(0, 0, 200)).Partial, "a successor counts from 0")
}

// Other releases read these notes.
func TestNotesArePinned(t *testing.T) {
	text, err := json.Marshal([]any{
		Snapshot{Attempt: 2, At: time.Unix(0, 0).UTC(), RemoteUnknown: true, IDs: map[string]IDState{"x": {
			Local:         done(1, 2, 3),
			Newest:        done(4, 5, 6),
			Client:        &Identity{7, 8},
			Next:          Sequences{"t": {0: 9}},
			Partial:       true,
			MustAbort:     true,
			ReplacesLocal: true,
		}}},
		Adoption{Identity{1, 2}, Identity{3, 4}, true},
		firstSequence{"t", 1, 2},
	})
	require.NoError(t, err)
	require.JSONEq(t, `[{"attempt":2,"at":"1970-01-01T00:00:00Z","blind":true,"ids":{"x":{
		"here":{"ProducerID":1,"Epoch":2,"State":"CompleteCommit","StartMillis":3,"TimeoutMillis":60000},
		"there":{"ProducerID":4,"Epoch":5,"State":"CompleteCommit","StartMillis":6,"TimeoutMillis":60000},
		"client":{"id":7,"epoch":8},"next":{"t":{"0":9}},"partial":true,"broken":true,"replaced":true}}},
		{"client":{"id":1,"epoch":2},"broker":{"id":3,"epoch":4},"aborted":true},
		{"topic":"t","partition":1,"sequence":2}]`, string(text))
}

func TestAProducerThatHasHadBothNamesGetsAThird(t *testing.T) {
	plain := Identity{5, 9}
	alias := Identity{5 | aliasBit, 7}
	given := Identity{5, 1}
	p := IDState{Client: &plain}.AfterAdoption(Adoption{Client: alias, Broker: Identity{5, 0}})
	require.False(t, p.Outdated(p.ClientIdentity(given)))
	require.Equal(t, given, p.ClientIdentity(given).WithoutAlias())
	require.True(t, p.Outdated(given))
	require.True(t, p.Outdated(Identity{alias.ID, 1}))
}
