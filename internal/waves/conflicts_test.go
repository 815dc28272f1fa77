package waves_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/clients"
	"github.com/lockstep-kafka/lockstep/internal/waves"
)

// works says what the clusters allow, without the package's rules.
func works(e *waves.Topology) bool {
	for _, u := range e.Uses {
		here := e.Moved[u.Front]
		there := e.Moved[e.Topics[u.Name]]
		sharesFromOtherSide := func(o waves.Use) bool { return o.Kind == u.Kind && o.Name == u.Name && e.Moved[o.Front] != here }
		switch {
		case u.Kind == waves.Writes && here != there, u.Kind.Reading() && !here && there:
			return false
		case !u.Kind.OfTopic() && slices.ContainsFunc(e.Uses, sharesFromOtherSide):
			return false
		}
	}
	return true
}

func TestConflictsAreExactlyWhatASwitchWouldBreak(t *testing.T) {
	mirrors, allowed := []string{"a", "b", "c", "d"}, 0
	for seed := range uint64(2000) {
		rnd := rand.New(rand.NewPCG(seed, 0))
		pick := func() string { return mirrors[rnd.IntN(len(mirrors))] }
		e := &waves.Topology{
			Topics:   map[string]string{},
			Moved:    map[string]bool{},
			MirrorOf: func(c clients.Client) string { return c.Front },
		}
		for _, m := range mirrors {
			e.Topics[m], e.Moved[m] = m, false
		}
		for range rnd.IntN(7) {
			e.Uses = append(e.Uses, waves.Use{Client: clients.Client{Front: pick()}, Kind: waves.Kind(rnd.IntN(5)), Name: pick()})
		}
		for range 10 {
			m := pick()
			found := e.Conflicts(m)
			e.Moved[m] = !e.Moved[m]
			require.Equal(t, works(e), len(found) == 0, "seed %d: %v", seed, found)
			if len(found) > 0 {
				e.Moved[m] = !e.Moved[m]
			} else {
				allowed++
			}
		}
	}
	require.InDelta(t, 12_000, allowed, 5000, "both answers are common")
}

func TestWhatGoesAlong(t *testing.T) {
	now := time.Unix(1e9, 0)
	use := func(front, id string, kind waves.Kind, name string, ago time.Duration) waves.Use {
		return waves.Use{Client: clients.Client{Front: front, ID: id}, Kind: kind, Name: name, Last: now.Add(-ago)}
	}
	e := &waves.Topology{
		Topics:   map[string]string{"a": "a", "b": "b", "b2": "b", "c": "c"},
		Moved:    map[string]bool{"a": false, "b": false, "c": true},
		MirrorOf: func(c clients.Client) string { return c.Front },
	}
	e.Uses = waves.Merge([]waves.Use{
		use("a", "x", waves.Joins, "own", 0), use("a", "x", waves.Joins, "split", 0), use("b", "y", waves.Joins, "split", time.Minute),
		use("a", "x", waves.Joins, "came over", 0), use("b", "former", waves.Joins, "came over", time.Hour),
		use("a", "x", waves.Writes, "a", 0), use("b", "x", waves.Writes, "a", time.Hour),
		use("a", "x", waves.ReadsCommitted, "b", 0), use("a", "x", waves.Reads, "b2", 0),
		use("a", "x", waves.Reads, "a", 0), use("a", "x", waves.Reads, "c", 0),
		use("b", "y", waves.Transacts, "theirs", 0), use("a", "x", waves.Transacts, "ours", 0),
		use("elsewhere", "z", waves.Joins, "own", 0),
	})
	require.Equal(t, []string{"came over", "own"}, e.Groups("a"))
	require.Equal(t, map[string]bool{"b": false, "b2": true}, e.Inputs("a"))
	require.Equal(t, map[string]bool{"theirs": true}, e.OthersTransactionalIDs("a"))
	found := e.Conflicts("a")
	require.Len(t, found, 1)
	require.Equal(t, "split", found[0].Name)
}

func TestATableStaysBounded(t *testing.T) {
	var table waves.Table
	now := time.Unix(1e9, 0)
	known := func(f waves.Fact) string { return map[string]string{"t": "t"}[f.Name] }
	flood := func(prefix, topic string) {
		for i := range waves.MaxUses + 10 {
			table.Note(clients.Client{ID: fmt.Sprint(prefix, i)}, waves.Fact{Name: topic}, now)
		}
	}
	flood("junk", "no such topic")
	uses, missed := table.Uses(now, known)
	require.Empty(t, uses)
	require.Equal(t, now, missed)

	now = now.Add(time.Hour)
	table.Uses(now, known)
	flood("client", "t")
	uses, _ = table.Uses(now, known)
	require.Len(t, uses, waves.MaxUses, "the junk has made room, and clients at work are kept")

	now = now.Add(time.Hour)
	table.Uses(now, known)
	table.Note(clients.Client{ID: "new"}, waves.Fact{Name: "t"}, now)
	uses, missed = table.Uses(now, known)
	require.True(t, slices.ContainsFunc(uses, func(u waves.Use) bool { return u.ID == "new" }))
	require.Equal(t, now, missed, "the room was made by forgetting clients")
}

func TestWhenATopicIsClosed(t *testing.T) {
	var got []string
	var st epoch.Switch
	for range 9 {
		var r waves.Rules
		r.Close("a", st, []waves.Topic{{Name: "t", IDs: [][16]byte{{1}, {}}}, {Name: "new", Follows: true}}, []string{"g"})
		_, c, closed := r.Topic("", [16]byte{1})
		_, _, later := r.Topic("new", [16]byte{})
		got = append(got, fmt.Sprint(st.State(), " ", closed, c.Moved, later, len(r.Groups)))
		st = st.Next()
	}
	require.Equal(t, []string{
		"FREE false false false 0", "ARMED false false false 0", "FENCED true false true 0", "HELD true false true 0",
		"POINTED true true false 1", "ARMED true true true 1", "FENCED true true true 1",
		"HELD true true true 1", "FREE false false false 0",
	}, got)
}

func TestW30AFailoverTurnsNoReaderAway(t *testing.T) {
	for step := epoch.SwitchArmed; step <= epoch.SwitchHeld; step++ {
		var r waves.Rules
		r.Close("a", epoch.Switch{Side: epoch.SideDestination, Step: step, Lost: true}, []waves.Topic{{Name: "t"}}, []string{"g"})
		_, c, closed := r.Topic("t", [16]byte{})
		require.True(t, closed, "it takes no writes before its stop")
		require.False(t, c.Moved)
		require.Empty(t, r.Groups)
	}
}
