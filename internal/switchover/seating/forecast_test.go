package seating

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/regroup"
	"github.com/lockstep-kafka/lockstep/internal/seats"
)

func TestAnIdlePartitionOfKafkaStreamsRefusesNoSwitch(t *testing.T) {
	classic := func(clientID string) regroup.Group {
		members := []kmsg.DescribeGroupsResponseGroupMember{{ClientID: clientID}}
		return regroup.Group{Kind: regroup.Classic, Classic: seats.Group{ProtocolType: "consumer", Members: members}}
	}
	for _, x := range []struct {
		group  regroup.Group
		blocks bool
	}{
		{regroup.Group{Kind: regroup.Streams}, false},
		{classic("app-StreamThread-1-consumer"), false},
		{classic("consumer-app-1"), true},
		{regroup.Group{Kind: regroup.Consumer}, true},
	} {
		found := seats.Tell([]seats.Eviction{{Group: "g", Why: "why", Fate: fateOf(x.group, true)}})
		require.Len(t, found, 1)
		require.Equal(t, x.blocks, found[0].Blocks, x.group)
		require.Contains(t, found[0].Cause, "may skip records")
	}
}
