package groups

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
)

// Between two cycles, the topic is deleted and created again on both clusters.
func TestAnOffsetOfADeletedTopicIsNotCommittedForItsSuccessor(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newGroupRig(t, 1, "in")
		k := partkey.Of("in", 0)
		mirror := func() {
			view := r.looks[k]
			view.Bounds.TopicID = r.src.TopicInfo("in").TopicID
			r.looks[k] = view
		}
		mirror()
		r.commit(r.a, "g", "in", 0, 10, 0)
		r.after(0, 10)

		require.NoError(t, r.src.DeleteTopic("in"))
		require.NoError(t, r.dst.DeleteTopic("in"))
		require.NoError(t, r.src.CreateTopic("in", 1, nil))
		require.NoError(t, r.dst.CreateTopic("in", 1, nil))
		mirror()
		r.clock = r.clock.Add(time.Second)
		r.cycle()
		require.Nil(t, r.s.groups["g"], "nothing is left that could be written again")
		r.after(time.Minute, -1)
	})
}
