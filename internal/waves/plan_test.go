package waves_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/clients"
	"github.com/lockstep-kafka/lockstep/internal/waves"
)

func whole(uses ...waves.Use) *waves.Topology {
	e := &waves.Topology{
		Uses:     uses,
		Topics:   map[string]string{},
		Moved:    map[string]bool{"dc1": false},
		MirrorOf: func(c clients.Client) string { return c.Front },
	}
	for _, u := range uses {
		if u.Kind.OfTopic() {
			e.Topics[u.Name] = "dc1"
		}
	}
	return e
}

func does(id string, kind waves.Kind, name string) waves.Use {
	return waves.Use{Client: clients.Client{Front: "dc1", ID: id, Host: "10.0.0.1"}, Kind: kind, Name: name}
}

// cut returns an estate after the proposed waves have been put into the file.
func cut(t *testing.T, e *waves.Topology, planned []waves.PlannedWave) *waves.Topology {
	var all []waves.Wave
	out := &waves.Topology{Uses: e.Uses, Topics: map[string]string{}, Moved: map[string]bool{"dc1": false}}
	for _, p := range planned {
		require.NotContains(t, out.Moved, p.Name)
		require.Regexp(t, `^[A-Za-z0-9._-]+$`, p.Name)
		all, out.Moved[p.Name] = append(all, p.Wave()), false
	}
	s, err := waves.Select("dc1", all...)
	require.NoError(t, err)
	for topic := range e.Topics {
		out.Topics[topic] = s.OfTopic(topic)
	}
	out.MirrorOf, out.WaveOfGroup = s.OfClient, s.OfGroup
	return out
}

func randomEstate(rnd *rand.Rand) *waves.Topology {
	stems := []string{"a", "a-1", "ab", "a.b", "", "rdkafka", "it's", "ü\n\u202e", "(", "dc1", "x-0a1b2c3d", "x", "y", "z"}
	tails := []string{"", "", "-1", "-2-3", "-0a1b2c3d-4e5f-StreamThread-1", "-7d9f8b6c5-x2k4j"}
	var uses []waves.Use
	for range 1 + rnd.IntN(24) {
		kind := []waves.Kind{waves.Writes, waves.Writes, waves.Reads, waves.ReadsCommitted, waves.Joins, waves.Transacts}[rnd.IntN(6)]
		uses = append(uses, does(stems[rnd.IntN(len(stems))]+tails[rnd.IntN(len(tails))], kind, fmt.Sprint("n.", rnd.IntN(12))))
	}
	return whole(waves.Merge(uses)...)
}

func TestProposedWavesPassTheirChecksThereAndBack(t *testing.T) {
	for seed := range uint64(500) {
		rnd := rand.New(rand.NewPCG(seed, 0))
		before := randomEstate(rnd)
		planned := before.Propose([]string{"dc1"}, nil, nil).Waves
		e := cut(t, before, planned)
		for _, u := range e.Uses {
			require.NotEqual(t, "dc1", e.MirrorOf(u.Client), "seed %d: no wave has %q", seed, u.ID)
		}
		rnd.Shuffle(len(planned), func(i, j int) { planned[i], planned[j] = planned[j], planned[i] })
		slices.SortStableFunc(planned, func(a, b waves.PlannedWave) int { return a.Step - b.Step })
		planned = append(planned, waves.PlannedWave{Name: "dc1"})
		for _, p := range planned {
			if p.Step > 1 {
				require.NotEmpty(t, cut(t, before, planned[:len(planned)-1]).Conflicts(p.Name), "seed %d: %s could move first",
					seed, p.Name)
			}
			require.Empty(t, e.Conflicts(p.Name), "seed %d", seed)
			e.Moved[p.Name] = true
		}
		for _, p := range slices.Backward(planned) {
			require.Empty(t, e.Conflicts(p.Name), "seed %d", seed)
			e.Moved[p.Name] = false
		}
	}
}

func TestAPlan(t *testing.T) {
	uses := []waves.Use{
		does("shop-7d9f8b6c5-x2k4j", waves.Writes, "orders"), does("shop-7d9f8b6c5-b3c9z", waves.Reads, "prices"),
		does("sums-0a1b2c3d-4e5f-4a6b-StreamThread-1-consumer", waves.Reads, "orders"),
		does("sums-0a1b2c3d-4e5f-4a6b-StreamThread-1-producer", waves.Writes, "totals"),
		does("producer-1", waves.Writes, "audit"),
		{Client: clients.Client{Front: "dc1", ID: "producer-2", Host: "10.0.0.2"}, Name: "audit"},
	}
	for _, id := range []string{"p", "q", "r", "s"} {
		uses = append(uses, does(id, waves.Writes, "audit"), does(id, waves.Writes, id))
	}
	e := whole(uses...)
	plan := e.Propose([]string{"dc1"}, []string{"shop"}, map[string][]string{"nightly": {"totals"}})
	var got []string
	for _, p := range plan.Waves {
		got = append(got, fmt.Sprint(p.Step, p.Wave()))
	}
	require.Equal(t, []string{
		"1 {nightly [] [nightly] [consumer-nightly(-[0-9]+)+] [] []}",
		"1 {p [audit p q r s] [] [p producer(-[0-9]+)+ q r s] [] []}",
		"2 {sums [totals] [] [sums-[0-9a-f]{8}-[0-9a-f]{4}-.*] [] []}",
		"3 {shop-2 [orders] [] [shop-[0-9a-f]{8,10}-[0-9a-z]{5}(-[0-9]+)*] [] []}",
	}, got)
	require.Equal(t, []string{"prices"}, plan.Rest)
	require.True(t, plan.Waves[0].Applications[0].Unobserved)
	require.Equal(t, &waves.Hub{Topic: "audit", Largest: 1}, plan.Waves[1].Hub)
	require.Equal(t, []string{"producer"}, plan.Waves[1].Applications[1].AmbiguousIDs)

	e = cut(t, e, plan.Waves[:3])
	e.Moved["nightly"], e.Moved["sums"] = true, true
	got = nil
	for _, p := range e.Propose([]string{"dc1", "nightly", "p", "sums"}, nil, map[string][]string{"nightly": {"totals"}}).Waves {
		got = append(got, fmt.Sprint(p.Step, " ", p.Name))
	}
	require.Equal(t, []string{"0 nightly", "0 sums", "1 p", "1 shop"}, got)
}

// These are the ids of Kafka 4.3's workers. The one that joins their group has none.
func TestAConnectClusterIsOneApplication(t *testing.T) {
	elsewhere := does("connector-consumer-other-0", waves.Reads, "out")
	elsewhere.Host = "10.0.0.2"
	planned := whole(
		does("", waves.Joins, "sink"), does("sink-configs", waves.Reads, "sink-config"),
		does("sink-configs-leader", waves.Writes, "sink-config"),
		does("sink-statuses", waves.Writes, "sink-status"), does("connector-consumer-file-0", waves.Reads, "out"),
		does("connector-producer-source-0", waves.Writes, "copied"), does("billing", waves.Reads, "out"), elsewhere,
	).Propose([]string{"dc1"}, nil, nil).Waves
	require.Len(t, planned, 3)
	s, err := waves.Select("dc1", planned[2].Wave())
	require.NoError(t, err)
	for _, id := range []string{"", "sink-configs", "sink-shared-admin", "connector-consumer-file-1", "connector-producer-source-0"} {
		require.Equal(t, "sink", s.OfClient(clients.Client{ID: id}), id)
	}
	require.Equal(t, []string{"copied", "sink-config", "sink-status"}, planned[2].Topics)
}
