package seats

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestOnlyLongTimeoutsOfRunningMembersAreStored(t *testing.T) {
	var roll MemberTable
	now := time.Now()
	join := func(group, id string, session, rebalance int32, at time.Time) {
		roll.Note(AcceptedMember{Group: group, Name: Name{id, 1}, Terms: Terms{session, rebalance, []string{"range"}}}, at)
	}
	join("gone", "a", 360_000, 300_000, now.Add(-7*time.Minute))
	join("usual", "a", 45_000, 300_000, now)
	join("short", "a", 10_000, 60_000, now)
	join("mixed", "a", 360_000, 60_000, now)
	join("mixed", "b", 60_000, 900_000, now)
	require.Equal(t, map[string]Timeouts{"mixed": {360_000, 900_000}}, roll.Timeouts(now))
}

func TestASeatGetsTheStoredTimeoutsIfNoFrontHasSeenItsMemberJoin(t *testing.T) {
	heard := KnownMembers{}
	heard.Add(
		AcceptedMember{Group: "g", Name: Name{"a", 3}, Terms: Terms{10_000, 60_000, []string{"range"}}},
		AcceptedMember{Group: "g", Name: Name{"b", 3}},
	)
	p, err := NewPlan(groupOf("Stable", "a", "b"), heard, Timeouts{SessionMillis: 360_000}, nil, nil)
	require.NoError(t, err)
	require.EqualValues(t, 10_000, p.Members[0].SessionMillis)
	require.EqualValues(t, 360_000, p.Members[1].SessionMillis)
}
