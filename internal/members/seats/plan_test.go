package seats

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
)

func groupOf(state string, ids ...string) ClassicGroup {
	g := ClassicGroup{Group: "g", State: state, ProtocolType: "consumer"}
	for _, id := range ids {
		m := kmsg.DescribeGroupsResponseGroupMember{MemberID: id}
		if Stable(g) {
			g.Protocol = "sticky"
			m.ProtocolMetadata = []byte("wish of " + id)
			m.MemberAssignment = []byte("lot of " + id)
		}
		g.Members = append(g.Members, m)
	}
	return g
}

func heardOf(all ...AcceptedMember) KnownMembers {
	h := KnownMembers{}
	for _, s := range all {
		s.Group = "g"
		h.Add(s)
	}
	return h
}

func TestSeatsAreLikeTheirMembers(t *testing.T) {
	terms := Terms{10_000, 60_000, []string{"range", "sticky"}}
	heard := heardOf(AcceptedMember{Name: Name{"a", 6}}, AcceptedMember{
		Name:   Name{"a", 5},
		Terms:  terms,
		Leader: "b",
	}, AcceptedMember{Name: Name{"gone", 90}})
	p, err := NewPlan(groupOf("Stable", "a", "b"), heard, Timeouts{}, nil, nil)
	require.NoError(t, err)
	require.Equal(t, Mapping{
		Generation: 3,
		Seats:      []Seat{{"B", []Name{{"b", 6}}, terms}, {"A", []Name{{"a", 6}}, terms}},
	}, p.Mapping([]string{"B", "A"}, 3))
	wish := []byte("wish of a")
	require.Equal(t, []kmsg.JoinGroupRequestProtocol{
		{Name: "sticky", Metadata: wish},
		{Name: "range", Metadata: wish},
		{Name: "lockstep-0"},
	}, p.JoinRequest(1, "", 0).Protocols)
	require.Equal(t, kmsg.SyncGroupRequestGroupAssignment{
		MemberID:         "A",
		MemberAssignment: []byte("lot of a"),
	}, p.SyncRequest(0, []string{"B", "A"}, 3).GroupAssignment[1])
	again, err := NewPlan(groupOf("Stable", "b", "a"), heard, Timeouts{}, nil, p)
	require.NoError(t, err)
	require.True(t, p.Equal(again))
}

func TestPlansAfterARestartOfTheFronts(t *testing.T) {
	_, err := NewPlan(groupOf("Stable", "a", "b"), KnownMembers{}, Timeouts{}, nil, nil)
	require.ErrorIs(t, err, ErrMembersUnseen)
	beat := heardOf(AcceptedMember{Name: Name{"b", 6}})
	_, err = NewPlan(groupOf("PreparingRebalance", "a", "b"), beat, Timeouts{}, nil, nil)
	require.ErrorIs(t, err, ErrRebalancing)
	p, err := NewPlan(groupOf("Stable", "a", "b"), beat, Timeouts{}, nil, nil)
	require.NoError(t, err)
	require.True(t, p.Leaderless)
	require.EqualValues(t, defaultSessionMillis, p.JoinRequest(0, "", 0).SessionTimeoutMillis)

	p, err = NewPlan(groupOf("PreparingRebalance", "a", "b", "c"), beat, Timeouts{}, nil, p)
	require.NoError(t, err)
	require.Len(t, p.Members, 4)
	require.Len(t, p.Mapping([]string{"A", "B", "C", "extra"}, 2).Seats, 3)
	require.Equal(t, kmsg.JoinGroupRequestProtocol{Name: "sticky", Metadata: []byte("wish of a")}, p.JoinRequest(0, "", 0).Protocols[0])
}

func TestAClientKeepsItsFirstNameThroughManySwitches(t *testing.T) {
	var came *Mapping
	ids := []string{"a", "b"}
	heard := heardOf(AcceptedMember{Name: Name{"a", 50}, Terms: Terms{Protocols: []string{"sticky"}}, Leader: "a"})
	move := func(n int32) {
		p, err := NewPlan(groupOf("Stable", ids...), heard, Timeouts{}, came, nil)
		require.NoError(t, err)
		ids, heard = []string{fmt.Sprint("z", n), fmt.Sprint("y", n)}, KnownMembers{}
		came = new(p.Mapping(ids, n))
	}
	seatOf := func(client Name) Name { seat, _ := came.translate(client); return seat }
	for n := int32(2); n < 10; n++ {
		move(n)
		require.Equal(t, Name{ids[0], n}, seatOf(Name{"a", 50}))
		require.Equal(t, Name{ids[1], fencedGeneration}, seatOf(Name{"b", 49}))
		require.LessOrEqual(t, len(came.Seats[0].Names), 2)
		require.False(t, came.Leaderless)
	}
	heard = heardOf(AcceptedMember{Name: Name{"z9", 10}}) // b has missed this rebalance
	move(20)
	require.Equal(t, Name{"z20", 20}, seatOf(Name{"z9", 10}))
	require.Equal(t, Name{"a", 50}, seatOf(Name{"a", 50}))
	require.Equal(t, Name{"y20", fencedGeneration}, seatOf(Name{"b", 50}))
}

func TestARollTellsOnlyChangesAndStaysBounded(t *testing.T) {
	var r MemberTable
	now, beat := time.Now(), AcceptedMember{Group: "g", Name: Name{"a", 1}}
	r.Note(beat, now)
	first := r.Since(0, now)
	require.Equal(t, []AcceptedMember{beat}, first.Sightings)
	r.Note(beat, now)
	require.Empty(t, r.Since(first.Version, now).Sightings)
	beat.Generation++
	r.Note(beat, now)
	require.Equal(t, []AcceptedMember{beat}, r.Since(first.Version, now).Sightings)

	for i := range 200_000 {
		r.Note(AcceptedMember{Group: "g", Name: Name{fmt.Sprintf("%0100d", i), 1}}, now)
	}
	require.True(t, r.Since(0, now).Partial)
	require.InDelta(t, maxTableBytes-100, r.bytes, 100)
	now = now.Add(2 * idleRetentionWhenFull)
	r.Note(beat, now)
	require.Equal(t, MemberChanges{Sightings: []AcceptedMember{beat}, Version: r.version}, r.Since(0, now))
}

func TestOnlyAnEvictionThatSkipsBlocks(t *testing.T) {
	require.True(t, AlwaysRejoins(ClassicGroup{Protocol: "RoundRobinAssigner"}))
	require.False(t, AlwaysRejoins(groupOf("Stable", "a")))
	found := EvictionProblems([]Eviction{
		{"a", "why", Repeats},
		{"b", ReasonAlwaysRejoins, Skips},
		{"d\x1b", "why", Skips},
		{"c", "why", Skips},
	})
	require.Len(t, found, 3)
	for i, groups := range []string{`the groups "c", "d\x1b"`, `group "b"`, `group "a"`} {
		require.Contains(t, found[i].Cause, groups)
		require.Equal(t, i == 0, found[i].Blocks)
	}
}
