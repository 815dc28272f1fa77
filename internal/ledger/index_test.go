package ledger

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestADeletedTopicLeavesTheIndex(t *testing.T) {
	v := NewView(ViewOptions{})
	feed := v.NewChangeFeed()
	defer feed.Close()
	state := Key{Kind: KindPartitionState, Topic: "t"}
	command := Key{Kind: KindCommand, Topic: "t"}
	created := decodedEntry{key: state, val: &PartitionState{Topic: "t", StateEpoch: 1}}

	v.apply([]decodedEntry{created})
	first := v.TopicVersion("t")
	v.apply([]decodedEntry{{key: command, val: &Command{Topic: "t"}}, {key: state}})
	require.NotNil(t, v.Command("t", 0), "a command may outlast the state")
	v.apply([]decodedEntry{{key: command}})
	require.Nil(t, v.index.topic("t"))
	require.Zero(t, v.TopicIDs("t"))

	v.apply([]decodedEntry{created})
	require.Greater(t, v.TopicVersion("t"), first)
	var taken []*Partition
	feed.Take(func(_ string, _ int32, p *Partition) { taken = append(taken, p) })
	require.Equal(t, []*Partition{v.Partition("t", 0)}, taken, "the deletion must not be reported after the new topic")
	require.NotNil(t, taken[0])
}
