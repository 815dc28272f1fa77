package seating

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/kafka/regroup"
	"github.com/lockstep-kafka/lockstep/internal/seats"
)

func TestAnIdlePartitionOfKafkaStreamsRefusesNoSwitch(t *testing.T) {
	classic := func(assignor string) regroup.Group {
		return regroup.Group{Kind: regroup.Classic, Classic: seats.Group{ProtocolType: "consumer", Protocol: assignor}}
	}
	for _, x := range []struct {
		group  regroup.Group
		blocks bool
	}{
		{regroup.Group{Kind: regroup.Streams}, false},
		{classic("stream"), false},
		{classic("range"), true},
		{regroup.Group{Kind: regroup.Consumer}, true},
	} {
		found := seats.Tell([]seats.Eviction{{Group: "g", Why: "why", Fate: fateOf(x.group, true)}})
		require.Len(t, found, 1)
		require.Equal(t, x.blocks, found[0].Blocks, x.group)
		require.Contains(t, found[0].Cause, "may skip records")
	}
}
