package attempt

import (
	"net/url"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
)

func TestBackNamesWhatItWouldUndo(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t)
		r.other.switches(switchover.Request{}, switchover.Switched)
		r.settled(epoch.SideDestination)
		m, err := r.owner.Mirror(testMirror)
		require.NoError(t, err)
		require.Equal(t, switchover.OK, r.owner.changesGate(t.Context(), m).Level)
		says := func(text string) {
			t.Helper()
			check, err := r.owner.service.checkRoute(t.Context(), url.Values{"mirror": {testMirror}, "back": {"true"}})
			require.NoError(t, err)
			require.True(t, slices.ContainsFunc(check.Gates, func(g switchover.Gate) bool {
				return g.Level == switchover.Warning && strings.Contains(g.Text, text)
			}), "%v", check.Gates)
		}

		_, err = kadm.NewClient(r.client(r.dst)).AlterTopicConfigs(t.Context(),
			[]kadm.AlterConfig{{Name: "retention.ms", Value: new("-1")}}, testTopic)
		require.NoError(t, err)
		says("topic orders would have other values of retention.ms")
		require.NoError(t, r.dst.DeleteRecords(testTopic, 0, 1))
		says("topic orders may have records again that were deleted here")
	})
}

func TestALogThatStartsWhereTheSourcesDoesIsNotPurged(t *testing.T) {
	r := &ledger.PartitionState{
		Left: &ledger.Left{Offset: 10},
		Log:  epoch.Log{Spans: []epoch.Span{{Kind: epoch.Native, PStart: 10, VStart: 10, PEnd: -1}}},
	}
	require.False(t, startsAbove(r, 3, 3))
	require.True(t, startsAbove(r, 4, 3))
}
