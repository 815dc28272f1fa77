package seating

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/groups/groupmove"
	"github.com/lockstep-kafka/lockstep/internal/members/seats"
)

func TestAnIdlePartitionOfKafkaStreamsRefusesNoSwitch(t *testing.T) {
	classic := func(clientID string) groupmove.Group {
		members := []kmsg.DescribeGroupsResponseGroupMember{{ClientID: clientID}}
		return groupmove.Group{Kind: groupmove.Classic, Classic: seats.ClassicGroup{ProtocolType: "consumer", Members: members}}
	}
	for _, x := range []struct {
		group  groupmove.Group
		blocks bool
	}{
		{groupmove.Group{Kind: groupmove.Streams}, false},
		{classic("app-StreamThread-1-consumer"), false},
		{classic("consumer-app-1"), true},
		{groupmove.Group{Kind: groupmove.Consumer}, true},
	} {
		found := seats.EvictionProblems([]seats.Eviction{{Group: "g", Reason: "why", Effect: evictionEffect(x.group, true)}})
		require.Len(t, found, 1)
		require.Equal(t, x.blocks, found[0].Blocks, x.group)
		require.Contains(t, found[0].Cause, "may skip records")
	}
}
