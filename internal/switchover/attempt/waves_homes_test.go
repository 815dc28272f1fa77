package attempt

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/waves"
)

func TestEachTopicAndGroupHasOneHome(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t)
		s := r.withWaves()
		var offsets kadm.Offsets
		offsets.AddOffset(testTopic, 0, 1, -1)
		require.NoError(t, kadm.NewClient(r.source).CommitAllOffsets(t.Context(), "asleep", offsets))
		r.move(s, "early")
		moved := s.Homes("early", []string{"late", testMirror})
		staying := s.Homes(testMirror, []string{"early", "late"})

		require.Equal(t, waves.Home{Mirror: testMirror, Copied: true}, moved.Topic(testTopic, [16]byte{}))
		require.Equal(t, waves.Home{Mirror: "late"}, moved.Topic("late.new", [16]byte{}))
		require.Equal(t, waves.Home{Mirror: "early", Side: epoch.SideDestination}, staying.Topic("early.new", [16]byte{}))
		require.Zero(t, moved.Topic("early.new", [16]byte{}))
		require.Zero(t, moved.Topic("unnamed", [16]byte{}))

		home, sure := staying.Group("early.group")
		require.True(t, sure && home.Away(epoch.SideSource))
		home, sure = staying.Group("asleep")
		require.True(t, sure && !home.Away(epoch.SideSource))
		_, sure = moved.Group("asleep")
		require.False(t, sure)
		found, err := moved.Find(t.Context(), []string{"asleep", "new"})
		require.NoError(t, err)
		require.Equal(t, map[string]waves.Home{"asleep": {Mirror: testMirror}, "new": {}}, found)
	})
}
